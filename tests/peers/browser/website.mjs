// Visits https://example.test while new versions are deployed and peers die: node website.mjs SETTINGS
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdir, mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { createServer } from 'node:https'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { promisify } from 'node:util'
import { LIMIT, launchWithProfile } from './browser.mjs'

const HOST = 'example.test'
/** `peers` contains the process IDs by IP address. All gateways have the same port. */
const { ctl, api, port, peers, cert, key } = JSON.parse(process.argv[2])
const origin = `https://${HOST}:${port}`

/** Responds to DNS over HTTPS. The host has the addresses of all peers, and no other name has any. */
async function resolve(request, response) {
  const query = await buffer(request).catch(() => null), labels = []
  if (!query) return
  let at = 12
  for (; query[at]; at += 1 + query[at]) labels.push(query.toString('ascii', at + 1, at + 1 + query[at]))
  const addresses = labels.join('.') === HOST && query.readUInt16BE(at + 1) === 1 ? Object.keys(peers) : []
  const head = query.subarray(0, at + 5)
  head.set([0x85, 0x80, 0, 1, 0, addresses.length, 0, 0, 0, 0], 2)
  const records = addresses.map((address) => Buffer.from([0xc0, 12, 0, 1, 0, 1, 0, 0, 14, 16, 0, 4, ...address.split('.')]))
  response.setHeader('content-type', 'application/dns-message').end(Buffer.concat([head, ...records]))
}

/** Starts a browser that uses only this DNS server. Host rules of Chromium cannot give a name several addresses. */
async function launchWithDns(dns) {
  await once(dns.listen(0, '127.0.0.1'), 'listening')
  const profile = join(dir, 'profile'), templates = `https://127.0.0.1:${dns.address().port}/`
  await mkdir(profile)
  await writeFile(join(profile, 'Local State'), JSON.stringify({ dns_over_https: { mode: 'secure', templates } }))
  const rules = `--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE ${HOST}, EXCLUDE 127.0.0.1`
  // Chromium probes the server. The test waits for this proof, so that the resolver of the machine gets no query.
  const probed = once(dns, 'request', { signal: AbortSignal.timeout(2 * LIMIT) })
  return (await Promise.all([launchWithProfile(profile, [rules, '--ignore-certificate-errors', '--no-proxy-server']), probed]))[0]
}

/** Deploys a site whose scripts have other names in each version, as those of bundlers do. */
async function deploy(version) {
  const root = join(dir, version)
  const files = {
    'index.html': `<h1>${version}</h1><p></p><a href="/docs">Docs</a><script src="/app-${version}.js"></script>`,
    [`app-${version}.js`]: `document.querySelector('p').textContent = '${version} at ' + location.pathname`,
    [`lazy-${version}.js`]: `export default '${version}'`,
    'docs/index.html': '<h1>Manual</h1>',
    '404.html': '<h1>Sorry</h1>',
    _redirects: '/old/:name /docs/?from=:name 302\n/app/* /index.html 200\n',
  }
  for (const [name, content] of Object.entries(files)) {
    await mkdir(dirname(join(root, name)), { recursive: true })
    await writeFile(join(root, name), content)
  }
  const { stdout } = await promisify(execFile)(ctl, ['--host', api, 'site', 'deploy', root, HOST])
  assert.equal(stdout, `${origin}/\n`)
}

async function newPage() {
  const page = await browser.newPage(), session = await browser.newCDPSession(page)
  await session.send('Network.enable')
  await session.send('Network.setCacheDisabled', { cacheDisabled: true })
  return page
}

/** Loads the application. Returns its version and the address of the peer. */
async function load(page, path = '/') {
  const response = await page.goto(origin + path), version = await page.textContent('h1')
  assert.deepEqual([response.status(), await page.textContent('p')], [200, `${version} at ${path}`])
  return { version, address: (await response.serverAddr()).ipAddress }
}

async function until(what, condition) {
  for (const end = Date.now() + LIMIT; !await condition();) assert(Date.now() < end, `timeout: ${what}`)
}

async function checkPages(page) {
  await load(page, '/app/users/7')
  await page.getByRole('link', { name: 'Docs' }).click()
  await page.waitForURL(`${origin}/docs/`)
  await page.goto(`${origin}/old/guide?lang=en`)
  assert.deepEqual([page.url(), await page.textContent('h1')], [`${origin}/docs/?from=guide`, 'Manual'])
  const missing = await page.goto(`${origin}/nothing/here`)
  assert.deepEqual([missing.status(), await page.textContent('h1')], [404, 'Sorry'])
}

/** Each page that loads during a deployment is complete, and an open page still finds its scripts. */
async function deployDuringVisits(page) {
  const open = await newPage()
  await load(open)
  await Promise.all([deploy('v2'), until('new version', async () => (await load(page)).version === 'v2')])
  assert.equal(await open.evaluate(async () => (await import('/lazy-v1.js')).default), 'v1')
}

/** Kills the peer that the browser uses. Only requests in flight may fail. */
async function killDuringVisits(page) {
  const { address } = await load(page)
  await page.evaluate(() => {
    globalThis.visits = (async () => {
      let failures = 0
      while (!globalThis.isDone) {
        const text = await fetch('/docs/').then((response) => response.text()).catch(() => '')
        if (!text.includes('Manual')) failures++
      }
      return failures
    })()
  })
  await page.waitForResponse(`${origin}/docs/`)
  process.kill(peers[address], 'SIGKILL')
  await page.waitForResponse(async (response) => ![address, undefined].includes((await response.serverAddr())?.ipAddress))
  const failures = await page.evaluate(() => { globalThis.isDone = true; return globalThis.visits })
  // The dying process can accept the next connection before the kernel closes its listener.
  assert(failures <= 3, `${failures} requests failed`)
  await checkPages(page)
}

const dir = await mkdtemp(join(tmpdir(), 'website-'))
const dns = createServer({ cert: await readFile(cert), key: await readFile(key) }, resolve)
let browser
try {
  await deploy('v1')
  browser = await launchWithDns(dns)
  browser.setDefaultTimeout(LIMIT)
  const page = await newPage()
  await until('first version', async () => (await page.goto(origin)).ok())
  await checkPages(page)
  await deployDuringVisits(page)
  await killDuringVisits(page)
  // The last peer has no quorum.
  await killDuringVisits(page)
  console.log('1 passed, 0 failed')
} finally {
  await browser?.close()
  dns.close().closeAllConnections()
  await rm(dir, { recursive: true, maxRetries: 10 })
}
