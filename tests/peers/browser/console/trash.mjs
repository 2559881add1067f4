// Test of the page "Trash".
import assert from 'node:assert/strict'
import { MARKUP, UNKNOWN, add, call, check, click, confirm, dialog, heading, row, see, url, view } from './steps.mjs'

/** Uploads a file and unpins it. Returns its CID. */
async function discard(name, options = {}) {
  const cid = await add({ file: name.padEnd(321) }, { name, ...options })
  await call(`GET /copies?cids=${cid}&wait=30s`)
  await call(`DELETE /pins/${cid}`)
  return cid
}

/** Shows the texts for a cluster with an older peer. */
async function checkDisabled(page, cid) {
  const json = { ...await call('GET /trash/info'), enabled: false }
  await page.route('**/trash/info*', (route) => route.fulfill({ json }))
  await page.goto(`${url}#/pin/${cid}`)
  await click(page, 'Unpin…')
  await see(page, 'This removal has no undo')
  await confirm(page, 'Unpin')
  await see(page, '1 pin unpinned. This has no undo.')
  assert.equal(await page.getByRole('button', { name: 'Undo' }).count(), 0)
  await view(page, 'Trash')
  await see(page, 'The trash is not available yet')
}

/** Restores an entry whose pin has got other metadata. */
async function checkConflict(page) {
  const cid = await discard('relabelled', { 'meta-team': 'red' })
  await call(`POST /pins/${cid}?meta-team=blue`)
  await view(page, 'Trash')
  await click(page, 'Restore relabelled')
  for (const text of ['1 entry stays in the trash with names or metadata', 'the removed pin had team=red']) await see(dialog(page), text)
  await confirm(page, 'Close')
  await see(page, 'In the trash: 1 entry')
  await call(`POST /trash/empty?cids=${cid}`)
}

/** Searches, restores and empties the trash. */
export async function trash(page) {
  await view(page, 'Trash')
  await see(page, 'The trash is empty')
  const cid = await discard(MARKUP, { 'meta-team': 'red' })
  await call(`POST /pins/${cid}?name=later`)
  await call(`DELETE /pins/${cid}`)
  const listed = await add({ file: 'listed' }, { 'no-pin': true })
  await call('POST /pins?list=archive', { cid: listed, name: 'listed' })
  await page.goto(`${url}#/pin/${listed}`)
  await see(page.getByRole('listitem'), 'archive')
  await click(page, 'Edit…')
  await confirm(page, 'Save', { Name: 'minutes' })
  await heading(page, 'minutes')
  await call('POST /pins?list=archive', { cid: listed, unpin: true })
  await call(`POST /pins/${UNKNOWN}?name=absent`)
  await call(`DELETE /pins/${UNKNOWN}`)

  await view(page, 'Trash')
  for (const text of ['321 B', 'Operator', 'Unpinned']) await see(row(page, MARKUP), text)
  for (const text of ['List archive', 'Pruned']) await see(row(page, 'minutes'), text)
  await check(page, 'trash')
  for (const [text, found, hidden] of [['MINU', 'minutes', MARKUP], [`ipfs://${cid}`, MARKUP, 'minutes']]) {
    await page.getByRole('searchbox').fill(text)
    await row(page, hidden).waitFor({ state: 'hidden' })
    await row(page, found).waitFor()
  }
  // The later removal of the same CID stays in the trash.
  await click(page, `Restore ${MARKUP}`)
  await see(page, '1 entry restored. The content of 1 pin is stored.')
  const { name, metadata } = await call(`GET /allocations/${cid}`)
  assert.deepEqual([name, metadata], [MARKUP, { team: 'red' }])

  await click(page, 'Restore all since…')
  await see(page, 'that your search hides')
  await check(page, 'restore dialog')
  await confirm(page, 'Restore', { 'Removed since': '2099-01-01T00:00' })
  await see(page, 'Nothing was restored')
  await click(page, 'Restore all since…')
  await confirm(page, 'Restore', { 'Removed since': '2020-01-01T00:00' })
  for (const text of ['3 entries restored. The content of 2 pins is stored.', 'No peer has confirmed the content of 1 pin.', UNKNOWN]) await see(dialog(page), text)
  await check(page, 'incomplete restore')
  await confirm(page, 'Close')
  // A restored pin keeps its entry until it has a copy.
  await see(page, 'In the trash: 1 entry')
  await call(`POST /trash/empty?cids=${UNKNOWN}`)
  await checkConflict(page)

  await discard('before')
  await view(page, 'Trash')
  await click(page, 'Empty trash…')
  await confirm(page, 'Cancel')
  await click(page, 'Empty trash…')
  await see(dialog(page), '1 entry, 321 B')
  await discard('meanwhile')
  await confirm(page, 'Empty trash')
  await see(page, '1 entry deleted from the trash.')
  await row(page, 'before').waitFor({ state: 'hidden' })
  await row(page, 'meanwhile').waitFor()
  await checkDisabled(page, cid)
}
