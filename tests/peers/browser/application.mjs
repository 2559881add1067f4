// Uses the example of the manual from its own origin: node application.mjs URL TOKEN
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { launch, open } from './browser.mjs'

const [url, token] = process.argv.slice(2), cluster = new URL(url).origin
const example = new URL('../../../docs/examples/upload/server.mjs', import.meta.url).pathname
const backend = spawn(process.execPath, [example], { env: { CLUSTER: cluster, TOKEN: token, PORT: '0' }, stdio: ['ignore', 'pipe', 'inherit'] })
const [address] = await once(createInterface(backend.stdout), 'line')
const browser = await launch()
try {
  const page = await open(browser, address), result = page.getByRole('status')
  const upload = async (name, size, shown) => {
    await page.getByLabel('File').setInputFiles({ name, mimeType: 'image/jpeg', buffer: Buffer.alloc(size, name) })
    await result.filter({ hasText: shown }).waitFor()
  }
  await upload('a+b.jpg', 600_000, 'a+b.jpg')
  assert.equal(await page.getByRole('progressbar').evaluate((bar) => bar.value), 1)
  const cid = (await result.getAttribute('href')).split('/ipfs/')[1]
  const pin = await (await fetch(`${cluster}/allocations/${cid}`, { headers: { authorization: `Bearer ${token}` } })).json()
  assert.deepEqual([pin.name, pin.metadata], ['a+b.jpg', { user: 'guest' }])
  await upload('film.jpg', 20_000_000, 'the upload link permits at most 10 MB')
  await upload('second.jpg', 900_000, 'quota exceeded')
  assert.equal(await result.getAttribute('href'), null)
  assert.deepEqual(page.errors, [])
  console.log('1 passed, 0 failed')
} finally {
  await browser.close()
  backend.kill()
}
