// Uses the web console as a person does: node console.mjs TEST URL [ARGUMENT…]
import assert from 'node:assert/strict'
import { mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { checkAccessibility, drop, launch, open } from './browser.mjs'

/** CID of content that is not pinned. */
const UNKNOWN = 'bafkreigh2akiscaildcqabsyg3dfr6chu3fgpregiymsck7e7aqa4s52zy'

const heading = (page, text) => page.getByRole('heading', { level: 1, name: text, exact: true }).waitFor()
const click = (page, name, role = 'button') => page.getByRole(role, { name, exact: true }).click()
const see = (page, text) => page.getByText(text).first().waitFor()
/** Opens a view through the navigation at the top. */
const view = (page, name) => page.getByRole('navigation', { name: 'Views' }).getByRole('link', { name }).click()

/** Draws the view again, as the console does every 5 seconds. The focus moves to the view at the end. */
async function refresh(page) {
  await page.evaluate(() => dispatchEvent(new HashChangeEvent('hashchange')))
  await page.waitForFunction(() => document.activeElement.matches('main'))
}

/** Opens the page of a peer through the overview. */
async function openPeer(page, name) {
  await view(page, 'Overview')
  await page.getByRole('cell', { name, exact: true }).getByRole('link').click()
  await heading(page, name)
}

/** Drops a directory with two files on the page, and stores it on two peers. */
async function uploadDirectory(page, dir) {
  const root = join(dir, 'holiday')
  await mkdir(join(root, 'photos'), { recursive: true })
  await writeFile(join(root, 'index.html'), '<h1>Holiday</h1>')
  await writeFile(join(root, 'photos', 'sea & sky.txt'), 'blue')
  await drop(page, [root])
  await see(page, '2 files')
  await checkAccessibility(page, 'upload dialog')
  await page.getByLabel('Copies').fill('2')
  await click(page, 'Add')
  await page.getByRole('link', { name: 'Open pin' }).waitFor()
}

/** Opens the page of a complete pin. Returns the names of the peers that store the pin. */
async function openPin(page, name) {
  await view(page, 'Pins')
  await click(page, name, 'link')
  await heading(page, name)
  await see(page, 'Complete')
  return page.getByRole('table').getByRole('link').allInnerTexts()
}

/** Opens pinned content at the gateway. Its scripts must not be able to change the cluster. */
async function checkGatewayPage(page) {
  const opened = page.context().waitForEvent('page')
  await click(page, 'Open in gateway', 'link')
  const content = await opened
  await heading(content, 'Holiday')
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
  await checkAccessibility(page, 'pin with claims')
  await unpin('holiday is the live version of holiday.test', '0 pins unpinned, 1 kept by other owners.')
  await openPage('1 claim')
  await click(page, 'Undo')
  await openPage('2 claims')
  await heading(page, 'holiday')

  assert((await fetch(new URL(`/pins/${cid}`, url), { method: 'DELETE' })).ok)
  await click(page, 'Unpin…')
  await see(page, `Failed: cannot unpin ${cid}: it is the live version`)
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
    for (const name of ['Pins', 'Events', 'Overview']) {
      await view(page, name)
      await page.waitForFunction((name) => document.title.startsWith(name), name)
    }
  }
  const after = await measure()
  assert(after.Nodes - before.Nodes < 50, `${before.Nodes} nodes became ${after.Nodes}`)
  assert(after.JSHeapUsedSize - before.JSHeapUsedSize < 500_000, `${before.JSHeapUsedSize} bytes became ${after.JSHeapUsedSize}`)
}

const tests = {
  /** Finds, removes and restores a pin, also after an interruption of the connection. */
  async pins(page, dir, ...pids) {
    await heading(page, 'Nothing is pinned yet.')
    await checkAccessibility(page, 'overview without pins')
    await uploadDirectory(page, dir)
    await heading(page, 'Your content is safe.')
    await checkAccessibility(page, 'overview')

    await page.keyboard.press('Control+k')
    const search = page.getByRole('searchbox')
    await search.pressSequentially('other')
    await heading(page, 'Pins')
    await see(page, 'No matching pins')
    await checkAccessibility(page, 'search without result')
    await search.fill('holi')
    const pin = page.getByRole('link', { name: 'holiday' })
    await pin.waitFor()
    await see(page, '2 copies')

    await page.getByLabel('Select holiday').check()
    await see(page, '1 pin selected')
    await checkAccessibility(page, 'pins')
    await click(page, 'Unpin…')
    await see(page, 'Unpin 1 pin?')
    await checkAccessibility(page, 'unpin dialog')
    await click(page, 'Unpin')
    await see(page, 'No matching pins')
    await click(page, 'Undo')
    await pin.waitFor()
    await openPin(page, 'holiday')
    await checkAccessibility(page, 'pin')
    await checkGatewayPage(page)
    await click(page, 'Verify')
    await heading(page, '2 copies are whole.')
    await checkAccessibility(page, 'verification')
    await page.goBack()
    await heading(page, 'holiday')

    await page.context().setOffline(true)
    await see(page, 'No response since')
    await heading(page, 'holiday')
    await checkAccessibility(page, 'pin without connection')
    await page.context().setOffline(false)
    await page.getByText('No response since').waitFor({ state: 'hidden' })
    await page.goto(`${url}#/pin/${UNKNOWN}`)
    await heading(page, 'Not found')
    await checkAccessibility(page, 'unknown pin')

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

    await openPin(page, 'holiday')
    pids.slice(1).forEach((pid) => process.kill(pid, 'SIGKILL'))
    await see(page, 'Nothing can be changed now')
    assert(await page.getByRole('button', { name: 'Unpin…' }).isDisabled())
    await view(page, 'Overview')
    await heading(page, /nothing can be changed\.$/)
    await checkAccessibility(page, 'overview without quorum')
  },

  /** Loses one of four peers, and removes another one. The parameters are the process IDs of the peers. */
  async peers(page, dir, ...pids) {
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
    await checkAccessibility(page, 'overview with problems')
    await openPeer(page, lost)
    await see(page, 'Remove it, if it is lost for good')
    await checkAccessibility(page, 'peer that is down')
    await post('/repair/resume')
    await view(page, 'Overview')
    await heading(page, 'Your content is safe.')

    await openPeer(page, lost)
    await click(page, 'Remove…')
    await see(page, `Remove ${lost} from the cluster?`)
    await checkAccessibility(page, 'removal dialog')
    await click(page, `Remove ${lost}`)
    await view(page, 'Overview')
    await see(page, '3 of 3 up')

    const spare = ['peer2', 'peer3', 'peer4'].find((name) => name !== lost)
    await openPeer(page, spare)
    await checkAccessibility(page, 'peer')
    await click(page, 'Cordon')
    await see(page, 'Cordoned')
    await click(page, 'Uncordon')
    await page.getByRole('button', { name: 'Cordon', exact: true }).waitFor()
    await click(page, 'Remove…')
    await click(page, `Remove ${spare}`)
    await view(page, 'Overview')
    await see(page, '2 of 2 up')
    await heading(page, 'Your content is safe.')

    await view(page, 'Events')
    await see(page, 'went down')
    await checkAccessibility(page, 'events')
    const after = await openPin(page, 'holiday')
    assert(after.length === 2 && !after.includes(lost) && !after.includes(spare), `${after}`)
  },

  /** Deploys two versions of a website, returns to the first one, and removes the site. */
  async sites(page, dir) {
    const root = join(dir, 'public')
    await mkdir(root)
    await writeFile(join(root, 'index.html'), '<h1>First</h1>')
    await writeFile(join(root, '.env'), 'secret')
    await view(page, 'Sites')
    await see(page, 'No sites yet')
    await drop(page, [dir])
    await see(page, 'index.html is missing')
    await checkAccessibility(page, 'deploy dialog')
    await drop(page, [root])
    await page.getByLabel('Domain').fill(' https://Blog.localhost/ ')
    await click(page, 'Deploy')
    const opened = page.context().waitForEvent('page')
    await click(page, 'Open site', 'link')
    const site = await opened
    await heading(site, 'First')
    assert.equal(await site.evaluate(async () => (await fetch('/.env')).status), 404)
    await click(page, 'Close')

    await writeFile(join(root, 'index.html'), '<h1>Second</h1>')
    await drop(page, [join(root, 'index.html')], page.getByRole('link', { name: 'blog.' }))
    await see(page, 'Deploy to blog.localhost')
    await click(page, 'Deploy')
    await click(page, 'Close')
    await site.reload()
    await heading(site, 'Second')
    await click(page, 'Versions…')
    await see(page, 'Version 2 (live)')
    assert(await page.getByRole('radio', { name: 'Version 1' }).isChecked())
    await checkAccessibility(page, 'versions dialog')
    await click(page, 'Roll back')
    await see(page, 'shows version 1')
    await site.reload()
    await heading(site, 'First')
    await checkAccessibility(page, 'sites')

    await click(page, 'Remove…')
    await click(page, 'Remove')
    await see(page, 'No sites yet')
    assert.equal((await site.reload()).status(), 404)
  },

  /** Signs in with a password, then with a token that permits only reads. */
  async login(page, dir, user, password) {
    await heading(page, 'Sign in')
    await checkAccessibility(page, 'login')
    await page.getByLabel('User').fill(user)
    await page.getByLabel('Password').fill('wrong')
    await refresh(page)
    assert.equal(await page.getByLabel('User').inputValue(), user)
    await click(page, 'Sign in')
    await page.getByRole('status').filter({ hasText: /\S/ }).waitFor()
    await page.getByLabel('Password').fill(password)
    await click(page, 'Sign in')
    await heading(page, 'Nothing is pinned yet.')
    await page.getByRole('button', { name: 'Add content' }).waitFor()
    await click(page, 'Sign out')
    await heading(page, 'Sign in')

    const authorization = `Basic ${btoa(`${user}:${password}`)}`
    const body = JSON.stringify({ name: 'reader', scope: 'read' })
    const created = await fetch(new URL('/tokens', url), { method: 'POST', headers: { authorization }, body })
    assert(created.ok, await created.clone().text())
    await page.getByLabel('Or a token').fill((await created.json()).token)
    await click(page, 'Sign in')
    await heading(page, 'Nothing is pinned yet.')
    await page.getByRole('button', { name: 'Add content' }).waitFor({ state: 'hidden' })
    await checkAccessibility(page, 'overview without permission to write')
  },

  async tenants(page, dir, operator, alice) {
    const signIn = async (token, title) => {
      await page.getByLabel('Or a token').fill(token)
      await click(page, 'Sign in')
      await heading(page, title)
    }
    await signIn(alice, 'alice')
    await see(page, 'of 1 MB')
    await checkAccessibility(page, 'overview of a tenant')
    assert.deepEqual(await page.getByRole('navigation', { name: 'Views' }).getByRole('link').allInnerTexts(), ['Overview', 'Pins', 'Sites'])
    const site = join(dir, 'holiday')
    await mkdir(site)
    await writeFile(join(site, 'index.html'), '<h1>Holiday</h1>')
    await drop(page, [site])
    await click(page, 'Add')
    await click(page, 'Open pin', 'link')
    await see(page, 'Stored')
    await checkAccessibility(page, 'pin of a tenant')
    await click(page, 'Unpin…')
    await click(page, 'Unpin')
    await see(page, 'Nothing is pinned yet')
    await click(page, 'Undo')
    await page.getByRole('table').getByRole('link', { name: 'holiday' }).waitFor()
    assert(!(await page.locator('main').innerText()).includes('of-bob'))
    await view(page, 'Sites')
    await see(page, 'No sites yet')
    await drop(page, [site])
    await page.getByLabel('Domain').fill('alice.test')
    await click(page, 'Deploy')
    await page.getByRole('cell', { name: 'alice.test' }).waitFor()

    await view(page, 'Overview')
    await click(page, 'Sign out')
    await signIn(operator, 'Your content is safe.')
    await view(page, 'Tenants')
    await heading(page, '2 tenants')
    await page.getByRole('row', { name: /^alice \d+ B of 1 MB 2 of/ }).waitFor()
    await checkAccessibility(page, 'tenants')
  },
}

const [name, url, ...parameters] = process.argv.slice(2)
const browser = await launch()
const dir = await mkdtemp(join(tmpdir(), 'console-'))
let page
try {
  page = await open(browser, url)
  await tests[name](page, dir, ...parameters)
  assert.deepEqual(page.errors, [])
  console.log('1 passed, 0 failed')
} catch (error) {
  console.log(await page?.locator('body').innerText())
  throw error
} finally {
  await browser.close()
  await rm(dir, { recursive: true })
}
