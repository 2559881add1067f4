// Runs the compliance suite of the Pinning Service API: node run.mjs PINNING_URL REST_URL USER:PASSWORD [TOKEN]
//
// Four expectations compare responses with the schemas of the specification, which no package contains. They run if
// PINNING_SERVICE_SPEC is the path of ipfs-pinning-service.yaml, version 1.0.0.
import { spawnSync } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { stripVTControlCharacters } from 'node:util'

const EXPECTATIONS = process.env.PINNING_SERVICE_SPEC ? 89 : 85
const TIMEOUT_MS = 15 * 60 * 1000

const [PINNING_URL, REST_URL, credentials, ownToken] = process.argv.slice(2).map(text => text.replace(/\/$/, ''))
const login = await fetch(`${REST_URL}/token`, { method: 'POST', headers: { authorization: `Basic ${btoa(credentials)}` } })
const { token: TOKEN } = await login.json()

const program = 'node_modules/@ipfs-shipyard/pinning-service-compliance/dist/src/index.js'
const suite = spawnSync(process.execPath, ['--import', './setup.mjs', program, '-s', PINNING_URL, ownToken ?? TOKEN], {
  cwd: fileURLToPath(new URL('.', import.meta.url)),
  env: { ...process.env, PINNING_URL, REST_URL, TOKEN, PINNING_TOKEN: ownToken ?? TOKEN },
  encoding: 'utf8',
  timeout: TIMEOUT_MS
})

// The exit code of the suite is always 0, and its summary omits checks that end with an exception.
const output = stripVTControlCharacters(suite.stdout)
const lines = output.split(' compliance:\n')[0].split('\n').map(line => line.trim())
const passed = lines.filter(line => line.startsWith('🟢')).length
const failed = Math.max(lines.filter(line => /^(❌|⚠)/.test(line)).length, EXPECTATIONS - passed)
if (failed > 0) console.log(output, suite.stderr, suite.error ?? '')
console.log(`${passed} passed, ${failed} failed`)
process.exitCode = failed > 0 ? 1 : 0
