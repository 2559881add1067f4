// Loads all files of a website with @helia/verified-fetch, which verifies each block.
//
// `router` is the URL of an HTTP router, or the response of one.
import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { launch, ONLY_LOCALHOST, open } from './browser.mjs'

const [bundle, cid, dir, router] = process.argv.slice(2)

const server = createServer((request, response) => {
  const isSearch = request.url.startsWith('/routing/v1/providers/')
  response.setHeader('Content-Type', isSearch ? 'application/json' : 'text/html; charset=utf-8')
  response.end(isSearch ? router : '<!doctype html>')
})
await once(server.listen(0, '127.0.0.1'), 'listening')
const origin = `http://127.0.0.1:${server.address().port}`

const browser = await launch([ONLY_LOCALHOST])
try {
  const page = await open(browser, origin, { ignoreHTTPSErrors: true })
  const requests = []
  page.on('request', (request) => requests.push(request.url()))
  const session = await page.context().newCDPSession(page)
  const protocols = new Set()
  session.on('Network.responseReceived', ({ type, response }) => {
    if (type === 'Fetch' && response.url.includes('format=raw')) protocols.add(response.protocol)
  })
  await session.send('Network.enable')
  await page.addScriptTag({ path: bundle })
  await page.evaluate(async (router) => {
    const options = { gateways: [], routers: [router], allowLocal: true, libp2pConfig: { peerDiscovery: [] } }
    globalThis.verifiedFetch = await globalThis.HeliaVerifiedFetch.createVerifiedFetch(options)
  }, URL.canParse(router) ? router : origin)

  for (const name of readdirSync(dir)) {
    const digest = await page.evaluate(async (url) => {
      const response = await globalThis.verifiedFetch(url, { signal: AbortSignal.timeout(120_000) })
      if (!response.ok) throw new Error(`${url}: ${response.status} ${await response.text()}`)
      return [...new Uint8Array(await crypto.subtle.digest('SHA-256', await response.arrayBuffer()))]
    }, `ipfs://${cid}/${name === 'index.html' ? '' : name}`)
    assert.deepEqual(Buffer.from(digest), createHash('sha256').update(readFileSync(join(dir, name))).digest(), name)
  }
  const toPeers = requests.filter((url) => !url.startsWith(origin))
  assert.deepEqual([...protocols], ['h2'])
  assert.deepEqual(toPeers.filter((url) => !url.startsWith('https://localhost:')), [])
  console.log('1 passed, 0 failed')
} finally {
  await browser.close()
  server.close()
}
