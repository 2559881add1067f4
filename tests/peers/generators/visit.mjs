// Builds a site with its generator, deploys it, and visits it in Chromium: node visit.mjs GENERATOR PROGRAM CTL API
// The expected responses are those that Netlify and Cloudflare Pages document. Where they differ, Netlify counts.
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import console from 'node:console'
import { cp, mkdtemp, readFile, readdir, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import process from 'node:process'
import { URL } from 'node:url'
import { promisify } from 'node:util'
import { LIMIT, launch } from '../browser/browser.mjs'

const YEAR = 'public, max-age=31536000, immutable'
const MINUTE = 'public, max-age=60'
const GREEN = 'rgb(0, 100, 0)'
/** Fails all connections to other machines, without a DNS lookup. */
const ONLY_SITES = ['--host-resolver-rules=MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND', '--no-proxy-server']
const GENERATORS = {
  vite: { args: ['build'], output: 'dist', check: checkVite },
  mkdocs: { args: ['build', '--strict'], output: 'site', check: checkMkDocs },
  hugo: { args: ['build'], output: 'public', check: checkHugo },
}

const [name, program, ctl, api] = process.argv.slice(2)
const run = promisify(execFile)
const results = { passed: 0, failed: 0 }

/** Continues after a failure, so that one run shows all differences. */
async function test(what, check) {
  try {
    await check()
    results.passed++
  } catch (error) {
    results.failed++
    console.log(`${name}: ${what}: ${error.stack}\n`)
  }
}

/** Opens a page without a cache, so that each response comes from the gateway. */
async function newPage() {
  const page = await context.newPage(), session = await context.newCDPSession(page)
  await session.send('Network.enable')
  await session.send('Network.setCacheDisabled', { cacheDisabled: true })
  return page
}

/** `undefined` stands for a header that must be missing. */
function assertHeaders(headers, expected) {
  assert.deepEqual(Object.fromEntries(Object.keys(expected).map((key) => [key, headers[key]])), expected)
}

/** Opens a path. `steps` has the status of each response, and after that of a redirect the next address. */
const visit = (path, steps, heading, headers = {}) => test(path, async () => {
  const response = await page.goto(origin + path), seen = [response.status()]
  for (let request = response.request(); request.redirectedFrom(); request = request.redirectedFrom()) {
    seen.unshift((await request.redirectedFrom().response()).status(), request.url().replace(origin, ''))
  }
  assert.equal(seen.join(' '), steps)
  assert.deepEqual(await page.locator('h1').allTextContents(), heading ? [heading] : [])
  assertHeaders(await response.allHeaders(), headers)
})

/** Requests a path from a script of the open page. */
const request = (path, headers = {}) => page.evaluate(async ([path, headers]) => {
  const response = await globalThis.fetch(path, { headers })
  return { status: response.status, headers: Object.fromEntries(response.headers), text: await response.text() }
}, [path, headers])

/** Checks the headers of the only file whose path matches, and that it arrives as the generator wrote it. */
const file = (pattern, expected) => test(pattern, async () => {
  const paths = (await readdir(output, { recursive: true })).filter((path) => pattern.test(path))
  assert.equal(paths.length, 1, `files: ${paths}`)
  const { status, headers, text } = await request(`/${paths[0]}`)
  assert.equal(status, 200)
  assertHeaders(headers, expected)
  assert(text === await readFile(join(output, paths[0]), 'utf8'), 'the content differs')
  assert.equal((await request(`/${paths[0]}`, { 'if-none-match': headers.etag })).status, 304)
})

const checkFrontPage = () => test('the front page has its styles, and all its parts load', async () => {
  const page = await newPage(), errors = []
  page.on('pageerror', (error) => errors.push(error.message))
  page.on('console', (message) => message.type() === 'error' && errors.push(`${message.text()} ${message.location().url}`))
  await page.goto(origin)
  assert.equal(await page.locator('h1').evaluate((heading) => globalThis.getComputedStyle(heading).color), GREEN)
  assert.deepEqual(errors.filter((error) => !error.endsWith('/favicon.ico')), [])
  await page.close()
})

/** Returns whether Chromium shows a path in a frame of the open page. */
const showsFrame = (path) => page.evaluate((src) => new Promise((resolve) => {
  const frame = Object.assign(globalThis.document.createElement('iframe'), { src })
  frame.onload = () => resolve(Boolean(frame.contentDocument?.querySelector('h1')))
  globalThis.document.body.append(frame)
}), path)

/** Returns whether Chromium runs an inline script in the open page. */
const runsInlineScript = () => page.evaluate(() => {
  const { document } = globalThis
  document.body.append(Object.assign(document.createElement('script'), { text: 'globalThis.hasRun = true' }))
  return 'hasRun' in globalThis
})

/** A single-page application with further pages. Vite copies the rules from `public`. */
async function checkVite() {
  const secure = { 'content-security-policy': "default-src 'self'", 'x-frame-options': 'DENY', 'x-content-type-options': 'nosniff' }
  await visit('/', '200', 'Application', { ...secure, 'content-encoding': 'br', 'cache-control': MINUTE, 'x-robots-tag': undefined })
  await test('Chromium enforces the headers', async () => {
    assert.equal(await runsInlineScript(), false)
    assert.deepEqual([await showsFrame('/about'), await showsFrame('/widget/')], [false, true])
    assert.equal(await page.evaluate(() => globalThis.document.featurePolicy.allowsFeature('camera')), false)
    const [sent] = await Promise.all([page.waitForRequest(`${origin}/about`), request('/about')])
    assert.equal(await sent.headerValue('referer') ?? '', '')
  })
  await test('the service worker starts', () => page.evaluate(async () => {
    await (await globalThis.navigator.serviceWorker.register('/sw.js')).unregister()
  }))
  await file(/^assets\/index-.*\.js$/, { ...secure, 'cache-control': YEAR, 'content-encoding': 'br' })
  // The hash of this chunk starts like a word, so the gateway need not recognize it.
  await file(/^assets\/cart-/, secure)
  for (const pattern of [/^assets\/index-.*\.css$/, /^assets\/logo-/]) await file(pattern, { 'cache-control': YEAR })
  await file(/^assets\/settings-defaults/, { 'cache-control': MINUTE })
  await file(/favicon\.svg$/, { 'cache-control': MINUTE, 'content-type': 'image/svg+xml' })
  await file(/^site\.webmanifest$/, { 'content-type': 'application/manifest+json' })
  await file(/^sw\.js$/, { 'cache-control': 'no-cache' })

  await visit('/orders/7?tab=items', '200', 'Application', { ...secure, 'x-robots-tag': 'noindex', link: '</orders/7>; rel="canonical"' })
  await test('the application sees its route, and loads further code', async () => {
    assert.equal(await page.textContent('output'), 'route /orders/7?tab=items')
    await page.getByRole('button', { name: 'Cart' }).click()
    await page.getByText('The cart is empty').waitFor()
  })
  await visit('/about', '200', 'About', secure)
  await visit('/widget', '301 /widget/ 200', 'Widget', { ...secure, 'x-frame-options': undefined })
  await visit('/home?from=mail', '301 /?from=mail 200', 'Application')
  await visit('/sale/', '302 /products?tag=sale 200', 'Application')
  await visit('/items/42', '301 /products/42 200', 'Application')
  await visit('/checkout/step/2', '307 /cart/step/2 200', 'Application')
  await visit('/outlet/shoes', '410', 'Closed', secure)
  await visit('/admin', '404', 'Closed', secure)
  for (const path of ['/_headers', '/_redirects', '/icons/', '/assets/index-B7xQ2mZk.js']) {
    await visit(path, '200', 'Application', { 'cache-control': MINUTE })
  }
}

/** Pages with names such as `about.html`. MkDocs copies the rules from `docs`. */
async function checkMkDocs() {
  await visit('/', '200', 'Welcome', { 'content-encoding': 'br', 'cache-control': MINUTE, 'x-robots-tag': 'nosnippet' })
  await test('only the headers of the site restrict the page', async () => {
    assert.deepEqual([await showsFrame('/about'), await runsInlineScript()], [false, true])
  })
  for (const pattern of [/bundle\..*\.js$/, /main\..*\.css$/, /workers\/search\..*\.js$/]) {
    await file(pattern, { 'cache-control': YEAR, 'content-encoding': 'br' })
  }
  await file(/extra\.css$/, { 'cache-control': MINUTE })
  await file(/search_index\.json$/, { 'cache-control': 'public, max-age=300', 'access-control-allow-origin': 'https://partner.invalid' })
  await test('the search finds a page', async () => {
    await page.goto(`${origin}/?q=screwdriver`)
    await page.locator('.md-search-result__link').first().click()
    await page.waitForURL(`${origin}/guide/install.html*`)
  })

  await visit('/about', '200', 'About', { 'content-encoding': 'br', 'cache-control': MINUTE })
  await visit('/about.html', '200', 'About')
  await visit('/about/', '301 /about 200', 'About')
  await visit('/guide?lang=en', '301 /guide/?lang=en 200', 'Guide', { 'x-robots-tag': 'nosnippet, noarchive' })
  await visit('/install', '301 /guide/install.html 200', 'Installation')
  await test('a redirect keeps its fragment', () => assert.equal(new URL(page.url()).hash, '#installation'))
  await visit('/v1/install.html', '301 /guide/install.html 200', 'Installation')
  await visit('/latest/guide/install', '200', 'Installation')
  await visit('/setup.html', '301 /guide/install.html 200', 'Installation')
  await visit('/faq.html', '200', 'Questions')
  for (const path of ['/no/such/page', '/latest/nothing', '/_headers', '/_redirects', '/stylesheets', '/assets/', '/main.57a0d79e.css']) {
    await visit(path, '404', '404 - Not found', { 'x-frame-options': 'DENY', 'cache-control': 'no-cache' })
  }
  await test('a rule leads to another host', async () => {
    const [response] = await Promise.all([page.waitForResponse(`${origin}/chat`), assert.rejects(page.goto(`${origin}/chat`))])
    assert.deepEqual([response.status(), response.headers().location], [302, 'https://chat.invalid/manual'])
  })
}

/** A directory for each page. Hugo writes the rules from templates, with the aliases of the pages. */
async function checkHugo() {
  const secure = { 'content-security-policy': "default-src 'self'", 'x-frame-options': 'DENY' }
  const style = (await readdir(join(output, 'css'))).find((name) => name.startsWith('main.'))
  await visit('/', '200', 'Blog', { ...secure, 'content-encoding': 'br', 'cache-control': MINUTE, link: `</css/${style}>; rel=preload; as=style` })
  await test('Chromium enforces the headers', async () => {
    assert.deepEqual([await showsFrame('/posts/'), await runsInlineScript()], [false, false])
  })
  await file(/main\.min\..*\.css$/, { 'cache-control': YEAR })
  await file(/print\.css$/, { 'cache-control': MINUTE })
  await file(/^posts\/index\.xml$/, { 'content-type': 'application/rss+xml; charset=utf-8', 'content-encoding': 'br' })
  await test('a script follows a rule', async () => assert.match((await request('/feed')).text, /<rss /))

  await visit('/posts/hello/', '200', 'Hello', { ...secure, link: undefined })
  for (const path of ['/posts/hello', '/first-post', '/first-post/', '/archive/hello.html', '/posts/hi/', '/2024/05/hello/']) {
    await visit(path, '301 /posts/hello/ 200', 'Hello')
  }
  for (const path of ['/grüße/', '/posts/grüße']) await visit(path, `301 ${encodeURI('/posts/grüße/')} 200`, 'Grüße')
  await visit('/guestbook', '410', 'Gone', secure)
  await visit('/posts/nothing/', '404', 'Post not found', secure)
  for (const path of ['/nothing', '/drafts/plan/', '/drafts/', '/_headers', '/_redirects', '/css/']) {
    await visit(path, '404', 'Page not found', secure)
  }
}

const generator = GENERATORS[name], dir = await mkdtemp(join(tmpdir(), `${name}-`)), output = join(dir, generator.output)
let origin, browser, context, page
try {
  await cp(new URL(name, import.meta.url), dir, { recursive: true })
  await run(program, generator.args, { cwd: dir })
  const { stdout, stderr } = await run(ctl, ['--host', api, 'site', 'deploy', output, `${name}.localhost`])
  await test('the deployment has no warnings', () => assert.doesNotMatch(stderr, /warning/))
  origin = new URL(stdout).origin
  browser = await launch(ONLY_SITES)
  context = await browser.newContext()
  context.setDefaultTimeout(LIMIT)
  page = await newPage()
  await checkFrontPage()
  await generator.check()
  console.log(`${results.passed} passed, ${results.failed} failed`)
  process.exitCode = results.failed ? 1 : 0
} finally {
  await browser?.close()
  await rm(dir, { recursive: true, maxRetries: 10 })
}
