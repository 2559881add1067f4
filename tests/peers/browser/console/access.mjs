// Tests of the login, of tokens with their scopes, and of tenants.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { drop } from '../browser.mjs'
import { MARKUP, add, call, check, click, confirm, copied, dialog, heading, row, see, url, view, writeFiles } from './steps.mjs'

const pages = (page) => page.getByRole('navigation', { name: 'Views' }).getByRole('link').allInnerTexts()

async function signIn(page, token, title) {
  await page.getByLabel('Or a token').fill(token)
  await click(page, 'Sign in')
  await heading(page, title)
}

async function signOut(page) {
  await view(page, 'Overview')
  await click(page, 'Sign out')
  await heading(page, 'Sign in')
}

/** Creates a token with the open dialog, and returns its secret. */
async function createToken(page, name, scope) {
  if (scope) await dialog(page).getByLabel('Scope').selectOption(scope)
  await confirm(page, 'Create', { Name: name })
  const secret = await copied(page, page.getByRole('button', { name: 'Copy the token' }))
  await check(page, 'secret of a token')
  await confirm(page, 'Close')
  return secret
}

/** Signs in with a password, creates tokens, and uses each scope. */
export async function login(page, dir, user, password) {
  await heading(page, 'Sign in')
  await check(page, 'login')
  await page.getByLabel('User').fill(user)
  await page.getByLabel('Password').fill('wrong')
  await click(page, 'Sign in')
  await page.getByRole('status').filter({ hasText: /\S/ }).waitFor()
  // A refresh must keep the typed text.
  await page.evaluate(() => dispatchEvent(new HashChangeEvent('hashchange')))
  await page.waitForFunction(() => document.activeElement.matches('main'))
  assert.equal(await page.getByLabel('User').inputValue(), user)
  await page.getByLabel('Password').fill(password)
  await click(page, 'Sign in')
  await heading(page, 'Nothing is pinned yet.')

  await view(page, 'Tokens')
  await click(page, 'New token')
  const tokens = { admin: await createToken(page, MARKUP, 'admin') }
  await click(page, 'New token')
  await dialog(page).getByLabel('Name').fill(MARKUP)
  await click(page, 'Create')
  await dialog(page).getByRole('alert').filter({ hasText: /\S/ }).waitFor()
  await check(page, 'token dialog with an error')
  await page.keyboard.press('Escape')
  for (const scope of ['read', 'pin']) {
    await click(page, 'New token')
    tokens[scope] = await createToken(page, `may-${scope}`, scope)
  }
  const cid = await add({ 'site/index.html': 'shop' }, {}, tokens.pin)
  await call(`GET /copies?cids=${cid}&wait=30s`, undefined, tokens.pin)
  await call('POST /sites/shop.test', { target: cid }, tokens.admin)
  await page.goto(`${url}#/site/shop.test`)
  await click(page, 'New token…')
  await createToken(page, 'ci')
  await view(page, 'Tokens')
  await see(page, 'deploys to shop.test')
  assert((await call('GET /tokens', undefined, tokens.admin)).every((token) => token.expires_at))
  await check(page, 'tokens')
  await click(page, `Revoke ${MARKUP}`)
  await confirm(page, 'Revoke')
  await row(page, MARKUP).waitFor({ state: 'hidden' })
  assert.equal((await fetch(new URL('/id', url), { headers: { authorization: `Bearer ${tokens.admin}` } })).status, 401)

  await call(`DELETE /pins/${await add({ file: 'old' }, { name: 'old' }, tokens.pin)}`, undefined, tokens.pin)
  const permitted = { read: [], pin: ['Add content', 'Edit…', 'Unpin…', 'Add content', 'Deploy…', 'New preview…', 'Add content', 'Add content'] }
  for (const [scope, expected] of Object.entries(permitted)) {
    await signOut(page)
    await signIn(page, tokens[scope], 'Your content is safe.')
    assert.deepEqual(await pages(page), ['Overview', 'Pins', 'Folders', 'Sites', 'Names', 'Trash', 'Catalogs', 'Events', 'Denylist'])
    const buttons = []
    for (const [address, text] of [[`pin/${cid}`, 'Kept as'], ['site/shop.test', 'Version 1'], ['names', 'No names yet'], ['denylist', 'No rules yet']]) {
      await page.goto(`${url}#/${address}`)
      await see(page, text)
      buttons.push(...await page.locator('button.write:visible').allInnerTexts())
    }
    assert.deepEqual(buttons, expected)
    await view(page, 'Trash')
    await see(row(page, 'old'), /by .*may-pin/)
    assert.deepEqual(await page.locator('main button.write').allInnerTexts(), scope === 'pin' ? ['Restore all since…', 'Restore'] : [])
    await page.goto(`${url}#/tokens`)
    await heading(page, 'Not permitted')
  }
  await check(page, 'page without permission')
}

/** Uses the console as the tenant Alice, then manages tenants as the operator. */
export async function tenants(page, dir, operator, alice) {
  await signIn(page, alice, 'alice')
  await see(page, 'of 1 MB')
  await check(page, 'overview of a tenant')
  assert.deepEqual(await pages(page), ['Overview', 'Pins', 'Folders', 'Sites', 'Names', 'Trash', 'Tokens'])
  const site = await writeFiles(join(dir, 'holiday'), { 'index.html': '<h1>Holiday</h1>' })
  await drop(page, [site])
  await confirm(page, 'Add')
  await click(page, 'Open pin', 'link')
  await click(page, 'Close')
  await see(page, 'Stored')
  await click(page, 'index.html', 'link')
  await see(page, '<h1>Holiday</h1>')
  await click(page, 'holiday', 'link')
  await click(page, 'Unpin…')
  await confirm(page, 'Unpin')
  await see(page, 'Nothing is pinned yet')
  await click(page, 'Undo')
  await row(page, 'holiday').waitFor()
  assert(!(await page.locator('main').innerText()).includes('of-bob'))

  // The operator pins the same content with other options.
  const cid = await add({ file: 'both' }, { name: 'zoo', 'meta-owner': 'alice' }, alice)
  await call(`POST /pins/${cid}?name=of-operator&meta-owner=operator`, undefined, operator)
  await page.getByLabel('Order').selectOption({ label: 'By name' })
  await page.getByRole('row').nth(2).getByRole('link', { name: 'zoo' }).click()
  await click(page, 'Rename…')
  await confirm(page, 'Save', { Name: MARKUP })
  await heading(page, MARKUP)
  await check(page, 'pin of a tenant')
  for (const [token, expected] of [[alice, [MARKUP, 'alice']], [operator, ['of-operator', 'operator']]]) {
    const { name, metadata } = await call(`GET /allocations/${cid}`, undefined, token)
    assert.deepEqual([name, metadata.owner], expected)
  }

  await add({ file: 'program' }, { name: 'photo\u202egpj.exe' }, alice)
  await view(page, 'Overview')
  await row(page, 'photo‹U+202E›gpj.exe').waitFor()
  assert(await page.getByRole('progressbar', { name: 'Size' }).evaluate((bar) => bar.value > 0))
  assert.match(await copied(page, page.getByRole('button', { name: 'Copy the request' })), /^curl .*\/add\?name=/)
  await check(page, 'recent files of a tenant')

  await view(page, 'Pins')
  await page.getByRole('searchbox').fill(cid.slice(0, 14))
  await row(page, 'holiday').waitFor({ state: 'hidden' })
  await row(page, MARKUP).waitFor()

  await view(page, 'Sites')
  await drop(page, [await writeFiles(site, { 'index.html': '<h1>Site</h1>' })])
  await confirm(page, 'Deploy', { Domain: 'alice.test' })
  await click(page, 'Close')
  await page.getByRole('link', { name: /^alice\./ }).click()
  await see(page, 'Version 1')
  await check(page, 'site of a tenant')
  await row(page, 'Version 1').getByRole('link').click()
  await click(page, 'Rename…')
  await dialog(page).getByLabel('Name').fill('other')
  await click(page, 'Save')
  await see(page, 'has the name of the site')
  await confirm(page, 'Cancel')

  for (const token of [alice, operator]) await call(`DELETE /pins/${cid}`, undefined, token)
  await view(page, 'Trash')
  await see(row(page, MARKUP), 'Tenant alice')
  assert.equal(await row(page, 'of-operator').count(), 0)
  await check(page, 'trash of a tenant')
  await click(page, `Restore ${MARKUP}`)
  await see(page, 'The trash is empty')
  await view(page, 'Names')
  await view(page, 'Tokens')
  await row(page, 'alice-admin').waitFor()

  await signOut(page)
  await signIn(page, operator, 'Your content is safe.')
  await view(page, 'Pins')
  await see(row(page, 'holiday'), 'of alice')
  await page.getByLabel('Tenant', { exact: true }).selectOption('bob')
  await row(page, 'holiday').waitFor({ state: 'hidden' })
  await row(page, 'of-bob').waitFor()
  await view(page, 'Tokens')
  await see(page, 'Tokens of tenants')
  await view(page, 'Tenants')
  await see(row(page, 'alice'), /\d+ B of 1 MB/)
  await check(page, 'tenants')
  await click(page, 'New tenant')
  await check(page, 'tenant dialog')
  await confirm(page, 'Create', { Name: 'carol', 'Maximum size': '1.234 gb', Domains: 'carol.test\n*.carol.test' })
  await heading(page, 'carol')
  await click(page, 'New token…')
  const carol = await createToken(page, 'laptop')
  await row(page, 'laptop').waitFor()
  await check(page, 'tenant')
  await click(page, 'Edit…')
  await dialog(page).waitFor()
  await call('POST /tenants/carol', { max_pending: 3 }, operator)
  await confirm(page, 'Save', { 'Maximum pins': '7', Domains: 'carol.test' })
  const { max_size: size, max_pins: pins, max_pending: pending, domains } = await call('GET /tenant', undefined, carol)
  assert.deepEqual([size, pins, pending, domains], [1_234_000_000, 7, 3, ['carol.test']])
  await click(page, 'Suspend…')
  await confirm(page, 'Suspend')
  await click(page, 'Activate')
  await see(page, /^Active$/)
  await click(page, 'Remove…')
  await see(page, 'You can restore its content as your own pins')
  await confirm(page, 'Remove')
  await heading(page, 'Tenants')
  await row(page, 'carol').waitFor({ state: 'hidden' })
}
