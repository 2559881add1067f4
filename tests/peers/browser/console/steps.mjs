// Steps that the tests of the console share.
import assert from 'node:assert/strict'
import { mkdir, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { LIMIT, checkAccessibility } from '../browser.mjs'

/** Address of the console. */
export const url = process.argv[3]
/** CID of content that is not pinned. */
export const UNKNOWN = 'bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy'
/** Text that adds an element to a page which fails to escape it, also within an attribute. It is valid as a file name. */
export const MARKUP = '"\'><img src=x onerror=alert(1)>&amp;'

export const heading = (page, text) => page.getByRole('heading', { level: 1, name: text, exact: true }).waitFor()
export const click = (page, name, role = 'button') => page.getByRole(role, { name, exact: true }).click()
export const see = (page, text) => page.getByText(text).filter({ visible: true }).first().waitFor()
export const dialog = (page) => page.getByRole('dialog')
export const row = (page, text) => page.getByRole('row').filter({ hasText: text })

/** Opens a page through the navigation at the top. */
export async function view(page, name) {
  await page.getByRole('navigation', { name: 'Views' }).getByRole('link', { name }).click()
  await page.waitForFunction((name) => document.title.startsWith(name), name)
}

/** Fills the fields of the dialog by their labels, sends it, and waits until it has closed. */
export async function confirm(page, label, fields = {}) {
  for (const [name, value] of Object.entries(fields)) await dialog(page).getByLabel(name).first().fill(value)
  const opened = await dialog(page).elementHandle()
  await click(dialog(page), label)
  await opened.waitForElementState('hidden')
  await opened.dispose()
}

/** Fails if the page has an element from the text of a user, or is not accessible. */
export async function check(page, name) {
  assert.equal(await page.locator('img, iframe, object, embed, body script').count(), 0, name)
  await checkAccessibility(page, name)
}

/** Clicks a button that copies, and returns the text in the clipboard. */
export async function copied(page, button) {
  await page.bringToFront()
  await page.evaluate(() => navigator.clipboard.writeText(''))
  await button.click()
  for (const end = Date.now() + LIMIT; Date.now() < end;) {
    const text = await page.evaluate(() => navigator.clipboard.readText())
    if (text) return text
  }
  assert.fail('the clipboard is empty')
}

/** Clicks a link that opens a new tab, and returns the tab. */
export async function openTab(page, link) {
  const [tab] = await Promise.all([page.context().waitForEvent('page'), link.click()])
  // Chromium reads no directories for a tab in the background.
  await page.bringToFront()
  return tab
}

/** Sends a request to the REST API. Returns the last JSON value of the response. */
export async function call(request, body, token) {
  const [method, path] = request.split(' '), isRaw = body instanceof FormData || typeof body === 'string'
  const response = await fetch(new URL(path, url), { method, body: isRaw ? body : JSON.stringify(body), headers: token && { authorization: `Bearer ${token}` } })
  const text = await response.text()
  assert(response.ok, `${request}: ${text}`)
  return text && JSON.parse(text.trim().split('\n').at(-1))
}

/** Uploads files by their paths. Returns the CID of the root. */
export async function add(files, options = {}, token = undefined) {
  const form = new FormData()
  for (const [path, content] of Object.entries(files)) form.append('file', new Blob([content]), encodeURIComponent(path))
  return (await call(`POST /add?${new URLSearchParams({ 'cid-version': 1, ...options })}`, form, token)).cid
}

/** Writes files by their paths below a directory. Returns the directory. */
export async function writeFiles(root, files) {
  for (const [path, content] of Object.entries(files)) {
    await mkdir(dirname(join(root, path)), { recursive: true })
    await writeFile(join(root, path), content)
  }
  return root
}
