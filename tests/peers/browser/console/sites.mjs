// Tests of sites, names and the denylist.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { drop } from '../browser.mjs'
import { MARKUP, UNKNOWN, add, call, check, click, confirm, copied, dialog, heading, openTab, row, see, url, view, writeFiles } from './steps.mjs'

/** Opens the result of the only upload in a new tab, and closes the panel. */
async function openResult(page, label) {
  const panel = page.getByRole('complementary', { name: 'Uploads' }), tab = await openTab(page, panel.getByRole('link', { name: label }))
  await click(panel, 'Close')
  return tab
}

/** Reloads a tab, and checks its status and its text. */
async function serves(tab, text, status = 200) {
  const response = await tab.reload()
  assert.equal(response.status(), status)
  assert((await response.text()).includes(text), text)
}

/** Deploys versions and a preview of a website, returns to the first version, and removes the site. */
export async function sites(page, dir) {
  const root = await writeFiles(join(dir, 'public'), { 'index.html': '<h1>First</h1>', '.env': 'secret', '.well-known/security.txt': 'contact' })
  await view(page, 'Sites')
  await see(page, 'No sites yet')
  await check(page, 'no sites')
  await drop(page, [dir])
  await see(page, 'index.html is missing')
  await check(page, 'deploy dialog')
  await drop(page, [root])
  await see(page, 'The upload omits 1 hidden file (.env).')
  await confirm(page, 'Deploy', { Domain: ' https://Blog.localhost/ ', Copies: '1' })
  const site = await openResult(page, 'Open site')
  await heading(site, 'First')
  assert.equal((await call('GET /allocations')).replication_factor_max, 1)
  assert.deepEqual(await site.evaluate(() => Promise.all(['/.env', '/.well-known/security.txt'].map(async (path) => (await fetch(path)).status))), [404, 200])

  await click(page, 'New site')
  await page.getByLabel('Domain').fill('BLOG.localhost')
  await see(page, 'blog.localhost exists already.')
  await page.getByRole('button', { name: 'Replace live site' }).waitFor()
  await page.keyboard.press('Escape')

  await writeFiles(root, { 'index.html': '<h1>Second</h1>' })
  await drop(page, [join(root, 'index.html')], page.getByRole('link', { name: /^blog\./ }))
  await see(page, 'Deploy to blog.localhost')
  await confirm(page, 'Deploy', { Message: 'New <b>title' })
  await click(page, 'Close')
  await serves(site, 'Second')
  await see(row(page, 'blog.localhost'), 'Healthy')
  await check(page, 'sites')

  await page.getByRole('link', { name: /^blog\./ }).click()
  await see(row(page, 'Version 2'), 'Live')
  await see(row(page, 'Version 2'), 'New <b>title')
  await click(page, 'Roll back to version 1')
  await check(page, 'rollback dialog')
  await confirm(page, 'Switch')
  await see(row(page, 'Version 1'), /^Live$/)
  await serves(site, 'First')

  await writeFiles(root, { 'index.html': '<h1>Draft</h1>' })
  await click(page, 'New preview…')
  await dialog(page).getByLabel('Choose a directory').setInputFiles(root)
  await check(page, 'preview dialog')
  await confirm(page, 'Deploy preview', { Name: 'Fix/<b>menu' })
  const preview = await openResult(page, 'Open preview')
  await heading(preview, 'Draft')
  await serves(site, 'First')
  await row(page, 'fix-b-menu').waitFor()
  await check(page, 'site')
  await click(page, 'Promote preview fix-b-menu')
  await confirm(page, 'Promote')
  await serves(site, 'Draft')
  await click(page, 'Roll back to version 1')
  await confirm(page, 'Switch')
  await click(page, 'Remove preview fix-b-menu')
  await confirm(page, 'Remove')
  await see(page, 'None. A preview serves')
  await serves(preview, '', 404)

  await drop(page, [await writeFiles(root, { _redirects: `/a /b ${MARKUP}\n` })])
  await confirm(page, 'Deploy')
  await see(page.getByRole('complementary', { name: 'Uploads' }), /_redirects.*line 1|line 1.*_redirects/)
  await check(page, 'refused deployment')
  await click(page, 'Close')
  await serves(site, 'First')

  await call('POST /sites/broken.localhost', { target: `/ipfs/${UNKNOWN}/${MARKUP}`, force: true })
  await view(page, 'Overview')
  await see(page.getByRole('listitem').filter({ has: page.getByRole('link', { name: /^broken\./ }) }), /\d problem/)
  await check(page, 'overview with sites')
  await page.getByRole('link', { name: /^broken\./ }).click()
  await see(page, 'Visitors get errors.')
  await check(page, 'site with a problem')

  // This response stands for a peer with Kubo and a certificate.
  const certificate = { expires_at: '2099-06-15T12:00:00Z', ordered: true }
  await page.route('**/sites/blog.localhost', async (route) => route.request().method() === 'GET'
    ? route.fulfill({ json: { ...await call('GET /sites/blog.localhost').catch(() => null), checked: false, certificate } }) : route.continue())
  await page.goto(`${url}#/site/blog.localhost`)
  await see(page, '15 Jun 2099')
  await see(page, 'Not checked')
  await call('POST /sites/www.localhost', { target: '/ipns/blog.localhost' })
  await click(page, 'Remove…')
  await see(page, 'such as www.localhost')
  await see(page, 'To undo this, choose Undo')
  await call('DELETE /sites/www.localhost')
  await confirm(page, 'Remove')
  await heading(page, 'Sites')
  await serves(site, '', 404)
  await click(page, 'Undo')
  await row(page, 'blog.localhost').waitFor()
  await serves(site, 'First')
}

/** Publishes a name, denies its content, and removes the rule and the key. */
export async function names(page) {
  const cid = await add({ [`root/${MARKUP}`]: 'published' })
  await view(page, 'Names')
  await see(page, 'No names yet')
  await click(page, 'New name')
  await confirm(page, 'Create', { Label: 'blog' })
  await see(page, 'Not published')
  await click(page, 'Publish blog')
  await dialog(page).getByLabel('Content').fill(MARKUP)
  await click(page, 'Publish')
  await see(dialog(page), 'Invalid target')
  await check(page, 'publish dialog')
  await confirm(page, 'Publish', { Content: `/ipfs/${cid}/${MARKUP}` })
  await row(page, MARKUP).waitFor()
  await check(page, 'names')
  const name = await copied(page, page.getByRole('button', { name: /^Copy k51/ }))
  assert.equal((await call(`GET /names/${name}/resolve`)).path, `/ipfs/${cid}/${MARKUP}`)

  const isDenied = async (title) => {
    await page.getByLabel('CID, path or link').fill(cid)
    await page.keyboard.press('Enter')
    await page.getByRole('dialog', { name: title, exact: true }).waitFor()
    await confirm(page, 'Close')
  }
  await view(page, 'Denylist')
  await isDenied('Not denied')
  await click(page, 'Deny content…')
  await check(page, 'deny dialog')
  await confirm(page, 'Deny', { Content: cid, Note: MARKUP })
  await row(page, MARKUP).waitFor()
  await check(page, 'denylist')
  await isDenied('Denied')
  await view(page, 'Names')
  await see(row(page, 'blog'), 'Denied')
  await view(page, 'Events')
  await check(page, 'events of names and rules')
  await view(page, 'Denylist')
  await page.getByRole('button', { name: /^Remove / }).click()
  await confirm(page, 'Remove')
  await see(page, 'No rules yet')

  await view(page, 'Names')
  await click(page, 'Delete blog')
  await dialog(page).getByLabel('Type the label').fill('other')
  await click(page, 'Delete key')
  await see(page, 'The label is blog.')
  await confirm(page, 'Delete key', { 'Type the label': 'blog' })
  await see(page, 'No names yet')
}
