// Uploads, lists, pages and unpins with generated types.
import createClient from 'openapi-fetch'
import type { paths } from './cluster.js'

declare const process: { argv: string[] }
const [baseUrl, token] = process.argv.slice(2)
const client = createClient<paths>({ baseUrl, headers: { authorization: `Bearer ${token}` } })

function expect(found: unknown, wanted: unknown): void {
  if (JSON.stringify(found) !== JSON.stringify(wanted)) throw new Error(`${JSON.stringify(found)} instead of ${JSON.stringify(wanted)}`)
}

const names = ['a+b.ts', 'c.ts', 'd.ts']
for (const name of names) {
  const form = new FormData()
  form.append('file', new Blob([name]), name)
  const { data } = await client.POST('/add', { params: { query: { array: true, name } }, body: {}, bodySerializer: () => form })
  expect(data?.map((added) => added.name), [name])
}
const listed: string[] = []
let cursor = ''
do {
  const { data = [], response } = await client.GET('/allocations', { params: { query: { array: true, limit: 2, cursor } } })
  for (const pin of data) {
    listed.unshift(pin.name)
    expect((await client.DELETE('/pins/{hash}', { params: { path: { hash: pin.cid } } })).data?.cid, pin.cid)
  }
  cursor = response.headers.get('x-cluster-cursor') ?? ''
} while (cursor)
expect(listed, names)
expect((await client.GET('/pins', { params: { query: { array: true } } })).data, [])
console.log('1 passed, 0 failed')
