// Opens pages in the Chromium of this machine.
import assert from 'node:assert/strict'
import { accessSync, constants } from 'node:fs'
import { delimiter, join } from 'node:path'
import axe from 'axe-core'
import { chromium } from 'playwright-core'

/** Time limit for a condition on a busy machine, in milliseconds. */
export const LIMIT = 60_000
const PROGRAMS = ['chromium', 'chromium-browser', 'google-chrome']
/** Prevents connections to servers of the vendor. */
const OFFLINE = ['--disable-background-networking', '--disable-component-update', '--disable-quic', '--disable-sync']
/** Fails all connections to other machines, without a DNS lookup. */
export const ONLY_LOCALHOST = '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1'
const RULES = ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice']

/** Returns the path of Chromium. */
function findChromium() {
  const paths = process.env.PATH.split(delimiter).flatMap((dir) => PROGRAMS.map((name) => join(dir, name)))
  const found = paths.find((path) => {
    try { accessSync(path, constants.X_OK); return true } catch { return false }
  })
  assert(found, `${PROGRAMS.join(', ')} are missing; install chromium`)
  return found
}

export const launch = (args = []) => chromium.launch({ executablePath: findChromium(), args: [...OFFLINE, ...args] })
export const launchWithProfile = (dir, args) => chromium.launchPersistentContext(dir, { executablePath: findChromium(), args: [...OFFLINE, ...args] })

/** Opens a page that collects its errors in `page.errors`. A failed request is no error of the page. */
export async function open(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, ...options })
  context.setDefaultTimeout(LIMIT)
  const page = await context.newPage()
  page.errors = []
  page.on('pageerror', (error) => page.errors.push(error.stack))
  page.on('console', (message) => {
    if (message.type() === 'error' && !message.text().startsWith('Failed to load resource')) page.errors.push(message.text())
  })
  await page.goto(url)
  return page
}

/** Drops files and directories on the middle of an element or of the page, as a file manager does. */
export async function drop(page, files, element) {
  // The console rejects files until it knows that the cluster accepts writes.
  await page.locator('.top [data-do=add]:enabled').waitFor()
  const session = await page.context().newCDPSession(page)
  const { x = 0, y = 0, width, height } = await element?.boundingBox() ?? page.viewportSize()
  const data = { items: [], files, dragOperationsMask: 1 }
  for (const type of ['dragEnter', 'dragOver', 'drop']) {
    await session.send('Input.dispatchDragEvent', { type, x: x + width / 2, y: y + height / 2, data })
  }
  await session.detach()
}

/** Fails if axe-core finds a violation, or if the page is wider than the window, in both color schemes and two widths. */
export async function checkAccessibility(page, view) {
  if (!await page.evaluate(() => 'axe' in globalThis)) await page.evaluate(axe.source)
  const viewport = page.viewportSize()
  for (const colorScheme of ['light', 'dark']) {
    for (const width of [390, 1440]) {
      await page.emulateMedia({ colorScheme })
      await page.setViewportSize({ width, height: 900 })
      const { violations, tooWide } = await page.evaluate(async (values) => {
        const { violations } = await globalThis.axe.run({ runOnly: values })
        return { violations, tooWide: document.documentElement.scrollWidth - innerWidth }
      }, RULES)
      const found = violations.flatMap(({ id, help, nodes }) => nodes.map((node) => `${id}: ${help}: ${node.html} ${node.failureSummary}`))
      if (tooWide > 0) found.push(`the page is ${tooWide} px too wide`)
      assert.deepEqual(found, [], `${view}, ${width} px, ${colorScheme}`)
    }
  }
  await page.emulateMedia({ colorScheme: null })
  await page.setViewportSize(viewport)
}
