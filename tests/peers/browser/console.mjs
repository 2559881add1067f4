// Uses the web console as a person does: node console.mjs TEST URL [ARGUMENT…]
import assert from 'node:assert/strict'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { launch, open } from './browser.mjs'
import * as access from './console/access.mjs'
import * as catalogs from './console/catalogs.mjs'
import * as cluster from './console/cluster.mjs'
import * as content from './console/content.mjs'
import * as folders from './console/folders.mjs'
import * as sites from './console/sites.mjs'
import { url } from './console/steps.mjs'
import * as trash from './console/trash.mjs'

const tests = { ...access, ...catalogs, ...cluster, ...content, ...folders, ...sites, ...trash }
const [name, , ...parameters] = process.argv.slice(2)
const browser = await launch()
const dir = await mkdtemp(join(tmpdir(), 'console-'))
let page
try {
  page = await open(browser, url, { permissions: ['clipboard-read', 'clipboard-write'] })
  await tests[name](page, dir, ...parameters)
  assert.deepEqual(page.errors, [])
  console.log('1 passed, 0 failed')
} catch (error) {
  console.log(await page?.locator('body').innerText(), page?.errors)
  throw error
} finally {
  await browser.close()
  await rm(dir, { recursive: true })
}
