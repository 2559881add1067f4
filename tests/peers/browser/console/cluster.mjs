// Tests of the overview, of pins and of peers, with failures of peers.
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { drop } from '../browser.mjs'
import { UNKNOWN, check, click, confirm, heading, openTab, see, url, view, writeFiles } from './steps.mjs'

/** Opens the page of a peer through the overview. */
async function openPeer(page, name) {
  await view(page, 'Overview')
  await page.getByRole('cell', { name, exact: true }).getByRole('link').click()
  await heading(page, name)
}

/** Drops a directory with two files on the page, and stores it on two peers. */
async function uploadDirectory(page, dir) {
  await drop(page, [await writeFiles(join(dir, 'holiday'), { 'index.html': '<h1>Holiday</h1>', 'photos/sea & sky.txt': 'blue' })])
  await see(page, '2 files')
  await check(page, 'upload dialog')
  await confirm(page, 'Add', { Copies: '2' })
  await page.getByRole('link', { name: 'Open pin' }).waitFor()
  await click(page, 'Close')
}

/** Opens the page of a complete pin. Returns the names of the peers that store the pin. */
async function openPin(page, name) {
  await view(page, 'Pins')
  await click(page, name, 'link')
  await heading(page, name)
  await see(page, 'Complete')
  return page.locator('.replicas').getByRole('link').allInnerTexts()
}

/** Opens pinned content at the gateway. Its scripts must not be able to change the cluster. */
async function checkGatewayPage(page) {
  const content = await openTab(page, page.getByRole('link', { name: 'Open in gateway' }))
  await heading(content, 'Holiday')
  assert.match(content.url(), /^http:\/\/bafy\w+\.ipfs\.localhost:/)
  const pin = new URL(`/pins/${UNKNOWN}`, url).href
  await content.evaluate((pin) => fetch(pin, { method: 'POST', mode: 'no-cors' }), pin)
  const { peer_map: peers } = await (await fetch(pin)).json()
  assert(Object.values(peers).every(({ status }) => status === 'unpinned'), 'a foreign page pinned content')
  await content.close()
}

/** Unpins content that a site keeps, alone and together with a selected pin. */
async function checkOwners(page) {
  const { cid } = await (await fetch(new URL('/allocations?name=holiday', url))).json()
  const site = await fetch(new URL('/sites/holiday.test', url), { method: 'POST', body: JSON.stringify({ target: cid }) })
  assert(site.ok, await site.text())
  const unpin = async (question, result) => {
    await click(page, 'Unpin…')
    await see(page, question)
    await click(page, 'Unpin')
    await see(page, result)
  }
  const openPage = async (claims) => {
    await page.goto(`${url}#/pin/${cid}`)
    await page.getByRole('heading', { name: `Kept as ${claims}` }).waitFor()
  }
  await openPage('2 claims')
  await see(page, 'The live version of holiday.test.')
  await check(page, 'pin with claims')
  await unpin('holiday is the live version of holiday.test', '0 pins unpinned, 1 kept by other owners.')
  await openPage('1 claim')
  await click(page, 'Undo')
  await openPage('2 claims')
  await heading(page, 'holiday')

  assert((await fetch(new URL(`/pins/${cid}`, url), { method: 'DELETE' })).ok)
  await click(page, 'Unpin…')
  await see(page, `Cannot unpin ${cid}: it is the live version`)
  await click(page, 'Close')
  await view(page, 'Pins')
  await page.getByLabel('Select holiday').check()
  await see(page, '2 pins selected')
  await unpin('1 pin cannot be unpinned', '1 pin unpinned, 1 failed: cannot unpin')
  assert((await fetch(new URL(`/pins/${cid}?name=holiday&replication=2`, url), { method: 'POST' })).ok)
}

/** Shows as many views as the console does in 10 minutes. The memory of the browser must not grow. */
async function checkMemory(page) {
  const session = await page.context().newCDPSession(page)
  await session.send('Performance.enable')
  const measure = async () => {
    // The other views change with the state of the cluster.
    await page.evaluate((cid) => { location.hash = `#/peer/${cid}` }, UNKNOWN)
    await heading(page, 'Not found')
    await session.send('HeapProfiler.collectGarbage')
    const { metrics } = await session.send('Performance.getMetrics')
    return Object.fromEntries(metrics.map(({ name, value }) => [name, value]))
  }
  let before
  for (let round = 0; round < 50; round++) {
    if (round === 10) before = await measure()
    for (const name of ['Pins', 'Events', 'Overview']) await view(page, name)
  }
  const after = await measure()
  assert(after.Nodes - before.Nodes < 50, `${before.Nodes} nodes became ${after.Nodes}`)
  assert(after.JSHeapUsedSize - before.JSHeapUsedSize < 500_000, `${before.JSHeapUsedSize} bytes became ${after.JSHeapUsedSize}`)
}

/** Finds, removes and restores a pin, also after an interruption of the connection. */
export async function pins(page, dir, ...pids) {
  await heading(page, 'Nothing is pinned yet.')
  await see(page, 'First steps')
  await check(page, 'overview without pins')
  await uploadDirectory(page, dir)
  await heading(page, 'Your content is safe.')
  await check(page, 'overview')

  await page.keyboard.press('Control+k')
  const search = page.getByRole('searchbox')
  await search.pressSequentially('other')
  await heading(page, 'Pins')
  await see(page, 'No matching pins')
  await check(page, 'search without result')
  await search.fill('holi')
  const pin = page.getByRole('link', { name: 'holiday' })
  await pin.waitFor()
  await see(page, '2 copies')

  await page.getByLabel('Select holiday').check()
  await see(page, '1 pin selected')
  await check(page, 'pins')
  await click(page, 'Unpin…')
  await see(page, 'Unpin 1 pin?')
  await check(page, 'unpin dialog')
  await click(page, 'Unpin')
  await see(page, 'No matching pins')
  await click(page, 'Undo')
  await pin.waitFor()
  await openPin(page, 'holiday')
  await check(page, 'pin')
  await checkGatewayPage(page)
  await click(page, 'Verify')
  await heading(page, '2 copies are whole.')
  await check(page, 'verification')
  await page.goBack()
  await heading(page, 'holiday')

  await page.context().setOffline(true)
  await see(page, 'No response since')
  await heading(page, 'holiday')
  await check(page, 'pin without connection')
  await page.context().setOffline(false)
  await page.getByText('No response since').waitFor({ state: 'hidden' })
  await page.goto(`${url}#/pin/${UNKNOWN}`)
  await heading(page, 'Not found')
  await check(page, 'unknown pin')

  // A failed paste keeps the lines that failed.
  await click(page, 'Add content')
  await page.getByLabel('Content that is already on IPFS').fill(`${UNKNOWN} found\nnonsense`)
  await click(page, 'Add')
  await page.getByRole('alert').filter({ hasText: 'invalid cid' }).waitFor()
  assert.equal(await page.getByLabel('Content that is already on IPFS').inputValue(), 'nonsense')
  await click(page, 'Cancel')
  await view(page, 'Pins')
  await page.getByLabel('Select all').check()
  await see(page, '2 pins selected')
  await checkOwners(page)
  await click(page, 'Clear')
  await checkMemory(page)

  await view(page, 'Overview')
  await page.getByRole('img', { name: /^Stored from .*: between / }).waitFor()
  await check(page, 'overview with charts')

  await openPin(page, 'holiday')
  pids.slice(1).forEach((pid) => process.kill(pid, 'SIGKILL'))
  await see(page, 'Nothing can be changed now')
  assert(await page.getByRole('button', { name: 'Unpin…' }).isDisabled())
  await view(page, 'Overview')
  await heading(page, /nothing can be changed\.$/)
  await check(page, 'overview without quorum')
}

/** Loses one of four peers, and removes another one. The parameters are the process IDs of the peers. */
export async function peers(page, dir, ...pids) {
  const post = async (path) => assert((await fetch(new URL(path, url), { method: 'POST' })).ok, path)
  await uploadDirectory(page, dir)
  const before = await openPin(page, 'holiday')
  assert.equal(before.length, 2)

  // Without a pause, the repair could finish before the page is refreshed.
  await post('/repair/pause?for=1h')
  const lost = before.find((name) => name !== 'peer1')
  process.kill(pids[lost.slice('peer'.length) - 1], 'SIGKILL')
  await view(page, 'Overview')
  await heading(page, 'Your content is safe, but 1 pin is missing a copy.')
  await see(page, `${lost} has been down for`)
  await check(page, 'overview with problems')
  await openPeer(page, lost)
  await see(page, 'Remove it, if it is lost for good')
  await check(page, 'peer that is down')
  await post('/repair/resume')
  await view(page, 'Overview')
  await heading(page, 'Your content is safe.')

  await openPeer(page, lost)
  await click(page, 'Remove…')
  await see(page, `Remove ${lost} from the cluster?`)
  await check(page, 'removal dialog')
  await confirm(page, `Remove ${lost}`)
  await view(page, 'Overview')
  await see(page, '3 of 3 up')

  const spare = ['peer2', 'peer3', 'peer4'].find((name) => name !== lost)
  await openPeer(page, spare)
  await check(page, 'peer')
  await click(page, 'Cordon')
  await see(page, 'Cordoned')
  await click(page, 'Uncordon')
  await page.getByRole('button', { name: 'Cordon', exact: true }).waitFor()
  await click(page, 'Remove…')
  await confirm(page, `Remove ${spare}`)
  await view(page, 'Overview')
  await see(page, '2 of 2 up')
  await heading(page, 'Your content is safe.')

  await view(page, 'Events')
  await see(page, 'went down')
  await check(page, 'events')
  const after = await openPin(page, 'holiday')
  assert(after.length === 2 && !after.includes(lost) && !after.includes(spare), `${after}`)
}
