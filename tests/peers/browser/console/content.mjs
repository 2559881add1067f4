// Tests of files, uploads and the list of pins.
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFile } from 'node:fs/promises'
import { join } from 'node:path'
import { drop } from '../browser.mjs'
import { MARKUP, add, call, check, click, confirm, copied, dialog, heading, see, url, view, writeFiles } from './steps.mjs'

const SCRIPT = '<script>document.title = "ran"</script>'
const numbered = (count, entry) => Array.from({ length: count }, (_, i) => entry(String(i).padStart(4, '0')))

/** Returns a red image in a format. */
async function redImage(page, type) {
  const address = await page.evaluate((type) => {
    const canvas = Object.assign(document.createElement('canvas'), { width: 40, height: 30 }), context = canvas.getContext('2d')
    context.fillStyle = 'red'
    context.fillRect(0, 0, 40, 30)
    return canvas.toDataURL(type)
  }, type)
  return Buffer.from(address.split(',')[1], 'base64')
}

/** Returns a short film in WebM. */
const film = async (page) => Buffer.from(await page.evaluate(async () => {
  const context = document.createElement('canvas').getContext('2d'), recorder = new MediaRecorder(context.canvas.captureStream(), { mimeType: 'video/webm' })
  const parts = [], painting = setInterval(() => { context.fillStyle = `hsl(${Date.now() % 360} 90% 50%)`; context.fillRect(0, 0, 300, 150) }, 20)
  recorder.ondataavailable = ({ data }) => parts.push(data) && new Blob(parts).size > 2000 && recorder.stop()
  recorder.start(100)
  await new Promise((resolve) => { recorder.onstop = resolve })
  clearInterval(painting)
  return [...new Uint8Array(await new Blob(parts).arrayBuffer())]
}))

/** Browses a pin with images, markup, large files and a large directory. */
export async function files(page) {
  const png = await redImage(page, 'image/png'), huge = Buffer.from(png), binary = Buffer.concat([Buffer.from([0]), randomBytes(1_500_000)])
  huge.writeUInt32BE(2 ** 30, 16)
  const odd = `${MARKUP} 100%41?#+ü`, content = {
    'red.png': png, 'red.jpg': await redImage(page, 'image/jpeg'), 'huge.png': huge, 'broken.png': png.subarray(0, 20), 'data.bin': binary, 'empty.txt': '',
    'film.webm': await film(page), 'long.txt': `x${'é'.repeat(200_000)}`, 'page.html': SCRIPT, 'logo.svg': `<svg xmlns="http://www.w3.org/2000/svg">${SCRIPT}</svg>`, [`${odd}/${odd}`]: MARKUP,
    ...Object.fromEntries(numbered(230, (n) => [`many/${n}.txt`, `file ${n}`])),
  }
  const cid = await add(Object.fromEntries(Object.entries(content).map(([path, data]) => [`root/${path}`, data])), { name: MARKUP })
  await view(page, 'Pins')
  await click(page, MARKUP, 'link')
  await heading(page, MARKUP)
  await page.getByRole('link', { name: 'Show all files' }).waitFor()
  await check(page, 'pin with files')
  await click(page, 'Show all files', 'link')
  await heading(page, 'Files')

  const visit = async (name, text, more) => {
    await click(page, name, 'link')
    await heading(page, name)
    await see(page, text)
    await more?.()
    await click(page, 'Files', 'link')
    await heading(page, 'Files')
  }
  const isRed = () => page.waitForFunction(() => document.querySelector('canvas').getContext('2d').getImageData(9, 9, 1, 1).data[0] > 250)
  await visit('red.png', '40 × 30 pixels', () => isRed().then(() => check(page, 'image')))
  await visit('red.jpg', '40 × 30 pixels', isRed)
  await visit('film.webm', 'Download', () => page.waitForFunction(() => document.querySelector('video')?.videoWidth === 300))
  await visit('huge.png', 'too large for a preview')
  await visit('broken.png', 'cannot read this image')
  await visit('empty.txt', 'This file is empty')
  await visit('long.txt', 'The preview ends after 100 kB of 400 kB')
  await visit('logo.svg', SCRIPT)
  await visit('page.html', SCRIPT, () => check(page, 'text'))
  await visit('data.bin', 'has no preview', async () => {
    const [download] = await Promise.all([page.waitForEvent('download'), click(page, 'Download')])
    assert.equal(download.suggestedFilename(), 'data.bin')
    assert(binary.equals(await readFile(await download.path())))
    // A proxy can end a response early.
    await page.route('**/ipfs/cat?*', (route) => route.fulfill({ body: 'short' }), { times: 1 })
    await click(page, 'Download')
    await see(page, 'the file is incomplete')
    await page.route('**/ipfs/cat?*', () => {}, { times: 1 })
    await Promise.all([page.waitForRequest('**/ipfs/cat?*'), click(page, 'Download')])
    await page.getByRole('progressbar', { name: 'Downloading data.bin' }).waitFor()
    await click(page, 'Cancel')
    await see(page, 'Download canceled.')
  })

  await click(page, `${odd}/`, 'link')
  await page.getByRole('table').getByRole('link', { name: odd, exact: true }).click()
  await page.getByRole('region', { name: `Text of ${odd}` }).waitFor()
  await check(page, 'file with markup in its name')
  const link = new URL(await copied(page, page.getByRole('button', { name: 'Copy link' })))
  assert.equal(link.hostname, 'localhost')
  link.hostname = '127.0.0.1'
  assert.equal(await (await fetch(link)).text(), MARKUP)
  const fileCid = await copied(page, page.getByRole('button', { name: /^Copy baf/ }))
  assert.equal((await call(`GET /ipfs/stat?arg=${fileCid}`)).size, MARKUP.length)

  await page.goto(`${url}#/files/${cid}?path=many`)
  await see(page, 'Entries 1 to 200')
  await click(page, 'More', 'link')
  await see(page, 'Entries 201 to 230')
  await check(page, 'large directory')
  await page.getByLabel('Exact name').fill('0007.txt')
  await page.keyboard.press('Enter')
  await see(page, 'file 0007')
  await page.goto(`${url}#/files/${cid}?path=missing`)
  await page.getByRole('button', { name: 'Try again' }).waitFor()
  await check(page, 'missing file')
  await add({ file: 'text in shards' }, { shard: true })
  await page.goto(`${url}#/pin/${(await call('GET /allocations?filter=meta-pin')).cid}`)
  await see(page, 'text in shards')
}

/** Omits hidden files, and cancels uploads. */
export async function uploads(page, dir) {
  const root = await writeFiles(join(dir, 'project'), { [MARKUP]: 'text', '.env': 'KEY=1', '.git/config': 'private', '.git/HEAD': 'private' })
  const panel = page.getByRole('complementary', { name: 'Uploads' })
  const upload = async () => {
    await confirm(page, 'Add')
    const cid = await copied(page, panel.getByRole('button', { name: /^Copy baf/ }))
    await click(panel, 'Close')
    return (await (await fetch(new URL(`/ipfs/ls?arg=${cid}`, url))).text()).trim().split('\n').map((line) => JSON.parse(line).name).sort()
  }
  const choose = async () => {
    await page.getByRole('button', { name: 'Add content', disabled: false }).press('Enter')
    const [chooser] = await Promise.all([page.waitForEvent('filechooser'), dialog(page).getByLabel('Choose a directory').press('Space')])
    await chooser.setFiles(root)
    await see(page, 'The upload omits 3 hidden files (.env, .git).')
  }
  await choose()
  await check(page, 'upload with hidden files')
  assert.deepEqual(await upload(), [MARKUP])
  await choose()
  await page.getByLabel('Include hidden files').check()
  await see(page, 'Everyone with the CID can read 3 hidden files')
  assert.deepEqual(await upload(), [MARKUP, '.env', '.git'])
  const lasting = async () => (await (await fetch(new URL('/allocations?name=project', url))).text()).match(/"expire_at":"0001/g).length
  await choose()
  await dialog(page).getByLabel('Expires').fill('2100-01-01')
  await upload()
  assert.equal(await lasting(), 2)

  // The first request stays in flight until its cancellation.
  await page.route('**/add?*', () => {}, { times: 1 })
  await writeFiles(dir, { first: '1', second: '2', [MARKUP]: '3' })
  await drop(page, ['first', 'second', MARKUP].map((name) => join(dir, name)))
  await Promise.all([page.waitForRequest('**/add?*'), confirm(page, 'Add')])
  await check(page, 'running uploads')
  await click(panel, 'Cancel second')
  await click(panel, 'Cancel first')
  await panel.getByRole('link', { name: 'Open pin' }).waitFor()
  await check(page, 'ended uploads')
  assert.equal(await panel.getByText('Canceled').count(), 2)
  for (const name of ['first', 'second']) assert.equal(await call(`GET /allocations?name=${name}`), '')

  await click(panel, 'Close')
  await page.route('**/add?*', (route) => route.abort(), { times: 1 })
  await drop(page, [join(await writeFiles(dir, { 'a+b.txt': '4' }), 'a+b.txt')])
  await confirm(page, 'Add')
  await click(panel, 'Retry a+b.txt')
  await panel.getByRole('link', { name: 'Open pin' }).waitFor()
  assert.equal((await call('GET /allocations?name=a%2Bb.txt')).name, 'a+b.txt')
}

/** Waits until the list starts with these names. */
const listStarts = (page, names) => page.waitForFunction((names) => {
  const shown = [...document.querySelectorAll('.pins td a')].map((link) => link.textContent)
  return names.every((name, i) => shown[i] === name)
}, names)

/** Renames a pin that a site shares, and changes its copies. */
async function checkEdit(page) {
  const options = { name: 'shared', replication: 1, 'expire-in': '48h', [`meta-${MARKUP}`]: MARKUP, origins: 'http://127.0.0.1:1' }
  const { id } = await call('GET /id')
  const cid = await add({ 'site/index.html': 'shared' }, { ...options, 'user-allocations': id })
  await call(`GET /copies?cids=${cid}&wait=30s`)
  await call('POST /sites/shared.test', { target: cid })
  const own = async (of) => ({ ...await call(`GET /pins/${of}/claims?limit=1`), since: null })
  const edit = async (of, change, expected) => {
    const before = await own(of)
    await page.goto(`${url}#/pin/${of}`)
    await heading(page, before.name)
    await click(page, 'Edit…')
    await change()
    await heading(page, expected.name ?? before.name)
    assert.deepEqual(await own(of), { ...before, ...expected })
  }
  await edit(cid, () => confirm(page, 'Save', { Name: MARKUP }), { name: MARKUP, user_allocations: [id] })
  await edit(cid, async () => {
    await dialog(page).getByLabel('Minimum copies').fill('2')
    await click(page, 'Save')
    await see(page, 'The minimum of copies exceeds the maximum.')
    await check(page, 'edit dialog')
    await confirm(page, 'Save', { 'Maximum copies': '2' })
  }, { replication_factor_min: 2, replication_factor_max: 2 })
  await edit(cid, () => page.getByLabel('Keep a copy on every peer').check().then(() => confirm(page, 'Save')), { replication_factor_min: -1, replication_factor_max: -1 })
  await check(page, 'pin with markup')

  const save = async (fields) => (await Promise.all([page.waitForRequest('**/options'), confirm(page, 'Save', fields)]))[0].postDataJSON()
  const copies = (n) => ({ 'Minimum copies': `${n}`, 'Maximum copies': `${n}` })
  await click(page, 'Edit…')
  await page.getByLabel('Keep a copy on every peer').uncheck()
  await page.getByLabel('Also set these copies').check()
  assert.deepEqual(await save(copies(2)), { replication_factor_min: 2, replication_factor_max: 2, all_owners: true })
  await click(page, 'Edit…')
  await save(copies(1))
  await see(page, 'Other owners or rules still decide')
  // Only the live site keeps the content now.
  await call(`DELETE /pins/${cid}`)
  await page.getByRole('heading', { name: 'Kept as 1 claim' }).waitFor()
  await click(page, 'Edit…')
  assert.deepEqual(await save(copies(1)), { replication_factor_min: 1, replication_factor_max: 1 })
  await see(page.locator('.side'), /^1$/)
  await call(`POST /pins/${cid}?${new URLSearchParams({ name: MARKUP })}`)

  const raised = await add({ raised: 'raised' }, { name: 'raised', replication: 1 })
  await edit(raised, async () => {
    await dialog(page).getByLabel('Minimum copies').waitFor()
    await call(`POST /pins/${raised}?name=raised&replication=2`)
    await confirm(page, 'Save', { Name: 'renamed meanwhile' })
  }, { name: 'renamed meanwhile', replication_factor_min: 2, replication_factor_max: 2 })

  const direct = await add({ direct: 'direct' }, { 'no-pin': true })
  await call(`POST /pins/${direct}?mode=direct&name=direct`)
  await edit(direct, () => confirm(page, 'Save', { Name: 'still direct' }), { name: 'still direct' })
}

/** Returns the CID that contains a text of four letters. Peers pin such content without a search. */
function inlineCid(text) {
  const bits = [1, 0x55, 0, 4, ...Buffer.from(text)].map((byte) => byte.toString(2).padStart(8, '0')).join('')
  return `b${bits.match(/.{1,5}/g).map((group) => 'abcdefghijklmnopqrstuvwxyz234567'[parseInt(group.padEnd(5, '0'), 2)]).join('')}`
}

/** Cancels the unpin of 100 pins while its first requests are in flight, and undoes the unpin of an upload. */
async function checkUnpin(page) {
  for (const [text, first, selection] of [['0-010', '0-0100', /^10 pins selected/], ['0-02', '0-0200', /^100 pins selected/]]) {
    await page.getByRole('searchbox').fill(text)
    await listStarts(page, [first])
    await page.getByLabel('Select all').click()
    await see(page, selection)
  }
  let release
  const released = new Promise((resolve) => { release = resolve })
  await page.route('**/pins/baf*', (route) => released.then(() => route.continue()))
  await click(page, 'Unpin…')
  await Promise.all([page.waitForRequest('**/pins/baf*'), click(page, 'Unpin')])
  await click(page, 'Cancel')
  await page.locator('dialog').waitFor({ state: 'detached' })
  release()
  await see(page, '8 pins unpinned, 92 skipped.')
  await page.route('**/trash/restore?*', (route) => route.abort(), { times: 1 })
  await click(page, 'Undo')
  await see(page, 'The undo failed.')
  await click(page, 'Undo')
  await see(page, '8 entries restored.')
  // The undo of the other pins needs several requests.
  await click(page, 'Unpin…')
  await confirm(page, 'Unpin')
  await click(page, 'Undo')
  await see(page, '92 entries restored.')

  await add({ file: 'y'.repeat(321) }, { name: 'a=b report' })
  await page.getByRole('searchbox').fill('a=b report')
  await page.getByLabel('Select a=b report').check()
  await click(page, 'Unpin…')
  await confirm(page, 'Unpin')
  await see(page, 'No matching pins')
  await click(page, 'Undo')
  await see(page.getByRole('table'), '321 B')
}

/** Sorts, searches and edits pins. */
export async function list(page) {
  const cids = {}
  for (const [name, size] of [['middle', 3000], ['zebra', 10], ['bagel', 200]]) cids[name] = await add({ file: 'x'.repeat(size) }, { name })
  await view(page, 'Pins')
  await listStarts(page, ['bagel', 'zebra', 'middle'])
  for (const [label, names] of [['Oldest first', 'middle zebra bagel'], ['By name', 'bagel middle zebra'], ['Largest first', 'middle bagel zebra']]) {
    await page.getByLabel('Order').selectOption({ label })
    await listStarts(page, names.split(' '))
  }
  await page.getByRole('link', { name: 'middle' }).press('ArrowDown')
  await page.keyboard.press('Space')
  await page.getByRole('checkbox', { name: 'Select bagel', checked: true }).waitFor()
  await click(page, 'Clear')
  const searches = [[cids.zebra.slice(0, 14), 'zebra'], ['bagel', 'bagel'], [cids.zebra.slice(0, -1), 'zebra'], [`ipfs://${cids.middle}`, 'middle']]
  for (const [text, name] of searches) {
    await page.getByRole('searchbox').fill(text)
    await listStarts(page, [name, undefined])
  }
  await checkEdit(page)

  const { applied } = await call('POST /pins', numbered(1100, (n) => JSON.stringify({ cid: inlineCid(n), name: `0-${n}` })).join('\n'))
  assert.equal(applied, 1100)
  page.on('request', (request) => {
    const { pathname, searchParams } = new URL(request.url())
    if (request.method() === 'GET' && ['/pins', '/allocations'].includes(pathname) && !searchParams.has('limit')) page.errors.push(`the console loads all pins: ${request.url()}`)
  })
  await page.goto(`${url}#/pins?order=size`)
  await see(page, 'this order needs a search with at most 1,000 pins')
  await page.getByLabel('Order').selectOption({ label: 'By name' })
  await listStarts(page, [MARKUP, '0-0000'])
  await check(page, 'long list of pins')
  await click(page, 'More', 'link')
  await listStarts(page, ['0-0049'])
  await click(page, 'Back', 'link')
  await listStarts(page, [MARKUP])
  await page.getByRole('searchbox').fill(MARKUP.slice(0, 8))
  await listStarts(page, [MARKUP, undefined])
  await checkUnpin(page)
}
