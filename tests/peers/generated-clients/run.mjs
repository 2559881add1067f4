// Generates the types of the OpenAPI document, and compiles and runs client.ts with them: node run.mjs URL TOKEN
import { execFileSync } from 'node:child_process'
import { copyFile, mkdtemp, rm, symlink, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import openapiTS, { astToString } from 'openapi-typescript'

const [url, token] = process.argv.slice(2), here = new URL('.', import.meta.url).pathname
const dir = await mkdtemp(join(tmpdir(), 'generated-'))
const node = (...args) => execFileSync(process.execPath, args, { cwd: dir, stdio: 'inherit' })
try {
  const document = await (await fetch(`${url}openapi.json`, { headers: { authorization: `Bearer ${token}` } })).json()
  await writeFile(join(dir, 'cluster.d.ts'), astToString(await openapiTS(document)))
  for (const file of ['client.ts', 'package.json']) await copyFile(join(here, file), join(dir, file))
  await symlink(join(here, 'node_modules'), join(dir, 'node_modules'))
  node('node_modules/typescript/bin/tsc', '--strict', '--target', 'es2022', '--module', 'nodenext', 'client.ts')
  node('client.js', url, token)
} finally {
  await rm(dir, { recursive: true })
}
