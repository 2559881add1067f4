// Test of the catalogs for followers.
import assert from 'node:assert/strict'
import { MARKUP, add, call, check, click, confirm, copied, dialog, row, see } from './steps.mjs'

/** Reaches an element with the Tab key, and activates it. */
async function enter(page, target) {
  for (let presses = 0; !await target.evaluate((element) => element.matches(':focus-visible')); presses++) {
    assert(presses < 100, `the keyboard does not reach ${target}`)
    await page.keyboard.press('Tab')
  }
  await page.keyboard.press('Enter')
}

/** Publishes a catalog only after its pins were counted, and removes it. */
export async function catalogs(page) {
  await add({ file: 'listed' }, { name: 'listed', 'meta-public': MARKUP })
  await add({ file: 'private' }, { name: 'private' })
  await enter(page, page.getByRole('link', { name: 'Catalogs', exact: true }))
  await enter(page, page.getByRole('button', { name: 'New catalog' }))
  await dialog(page).getByLabel('Selection').selectOption('all')
  await confirm(page, 'Count pins', { Name: 'everything' })
  await see(dialog(page), '2 pins')
  await see(dialog(page), 'Without a gateway')
  await confirm(page, 'Cancel')
  assert.deepEqual(await call('GET /catalogs'), [])

  await click(page, 'New catalog')
  await dialog(page).getByLabel('Name', { exact: true }).fill('archive')
  for (const [text, cause] of [['', 'Select the pins'], ['public', 'as KEY=VALUE'], ['a=1\na=2', 'appears twice']]) {
    await dialog(page).getByLabel('Required metadata').fill(text)
    await click(page, 'Count pins')
    await see(dialog(page).getByRole('alert'), cause)
  }
  await check(page, 'catalog dialog')
  await confirm(page, 'Count pins', { 'Required metadata': ` public = ${MARKUP}\n\n`, 'Public gateways': 'https://a.test/, https://b.test' })
  await see(dialog(page), '1 pin, 6 B')
  await check(page, 'counted catalog')
  await confirm(page, 'Publish')
  const command = await copied(page, page.getByRole('button', { name: 'Copy the command' }))
  await confirm(page, 'Close')
  const [{ address, settings }] = await call('GET /catalogs')
  assert.equal(command, `ipfs-cluster-service follow ${address}`)
  assert.deepEqual(settings, { all: false, meta: { public: MARKUP }, name_prefix: '', with_names: false, gateways: ['https://a.test', 'https://b.test'] })
  await see(row(page, MARKUP), '1 pin, 6 B')
  assert.equal(await copied(page, page.getByRole('button', { name: 'Copy the address of archive' })), address)
  await check(page, 'catalogs')

  await enter(page, page.getByRole('button', { name: 'Remove archive' }))
  await enter(page, dialog(page).getByRole('button', { name: 'Remove' }))
  await see(page, 'No catalogs yet')
}
