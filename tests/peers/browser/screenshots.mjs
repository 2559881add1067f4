// Makes the images of the console in docs/images from a new cluster: node tests/peers/browser/screenshots.mjs [PROGRAM]
import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdir, writeFile } from 'node:fs/promises'
import { createInterface } from 'node:readline'
import { setTimeout } from 'node:timers/promises'
import { launch, open } from './browser.mjs'

const ROOT = new URL('../../../', import.meta.url)
const IMAGES = new URL('docs/images/', ROOT)
const PROGRAM = process.argv[2] ?? new URL('target/debug/ipfs-cluster-service', ROOT).pathname

/** Names and sizes in kilobytes of the pins, the oldest first. */
const PINS = [
  ['photos/iceland', 8400], ['photos/family', 6100], ['maps/trails.pmtiles', 9700], ['music/live-2025.flac', 7300],
  ['datasets/rainfall.parquet', 5200], ['papers/preprint.pdf', 940], ['backups/notes-october.tar', 2600],
  ['photos/lisbon', 7900], ['datasets/birds.csv', 1800], ['backups/notes-november.tar', 2700], ['talks/slides.pdf', 4300],
]

/** Paths and sizes in kilobytes of the files of each version of a site. */
const SITE = { 'index.html': 9, '404.html': 2, 'feed.xml': 31, 'favicon.ico': 4, 'assets/index.js': 180, 'assets/index.css': 24, 'posts/index.html': 12 }

/** Returns the last JSON value of the response. */
async function post(url, body) {
  const response = await fetch(url, { method: 'POST', body }), text = await response.text()
  if (!response.ok) throw new Error(`${url}: ${text}`)
  return JSON.parse(text.trim().split('\n').at(-1))
}

/** Stores random files on two peers. Returns the CID of the root. */
async function add(api, files, options) {
  const form = new FormData()
  for (const [path, kilobytes] of Object.entries(files)) form.append('file', new Blob([randomBytes(kilobytes * 1000)]), encodeURIComponent(`root${path && `/${path}`}`))
  const { cid } = await post(`${api}/add?${new URLSearchParams({ ...options, replication: 2, 'cid-version': 1 })}`, form)
  await fetch(`${api}/copies?cids=${cid}&wait=30s`)
  return cid
}

/** Deploys a version, or a preview. Returns its CID. */
async function deploy(api, host, preview) {
  const target = await add(api, SITE, { name: host, deploy: host })
  await post(`${api}/sites/${host}${preview ? `/previews/${preview}` : ''}`, JSON.stringify({ target }))
  return target
}

/** Opens a view and saves it without the empty space below. */
async function save(page, hash, text, image) {
  await page.evaluate((hash) => { location.hash = hash }, hash)
  await page.getByText(text).first().waitFor()
  const session = await page.context().newCDPSession(page)
  const height = await page.evaluate(() => {
    const parts = [...document.querySelectorAll('main *')].map((part) => part.getBoundingClientRect().bottom)
    return Math.min(Math.max(...parts) + 24, innerHeight)
  })
  const clip = { x: 0, y: 0, width: page.viewportSize().width, height, scale: 1 }
  const { data } = await session.send('Page.captureScreenshot', { format: 'webp', quality: 80, clip })
  await writeFile(new URL(`${image}.webp`, IMAGES), data, 'base64')
}

const cluster = spawn(PROGRAM, ['dev', '--json', '--peers', '4'], { stdio: ['ignore', 'pipe', 'inherit'] })
const browser = await launch()
try {
  const [line] = await once(createInterface(cluster.stdout), 'line')
  const { peers: [first, , third, lost] } = JSON.parse(line)
  const api = new URL(first.console).origin
  await deploy(api, 'docs.example.org')
  for (const preview of ['', '', 'new-menu', 'pr-42']) await deploy(api, 'example.org', preview)
  const live = await deploy(api, 'example.org')
  for (const [name, kilobytes] of PINS) {
    await add(api, { '': kilobytes }, { name })
    // The charts get a sample every 30 seconds.
    await setTimeout(10_000)
  }
  const page = await open(browser, first.console, { viewport: { width: 1100, height: 760 }, deviceScaleFactor: 2 })
  await page.getByText('pins have all their copies.').waitFor()
  await mkdir(IMAGES, { recursive: true })
  await save(page, `#/peer/${third.id}`, 'Maintenance', 'console-peer')
  await save(page, `#/pin/${live}`, 'feed.xml', 'console-pin')
  await save(page, '#/site/example.org', 'new-menu', 'console-site')
  process.kill(lost.pid, 'SIGKILL')
  await save(page, '#/', 'is not back by', 'console-overview')
  await save(page, '#/pins', `${lost.name} does not respond`, 'console-pins')
} finally {
  await browser.close()
  cluster.kill('SIGINT')
}
