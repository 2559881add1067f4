// Lets visitors upload one file each: CLUSTER=http://127.0.0.1:9094 TOKEN=ict_… node server.mjs
import { readFile } from 'node:fs/promises'
import { createServer } from 'node:http'

const { CLUSTER, TOKEN, GATEWAY = 'http://localhost:8080', PORT = 3000 } = process.env
const page = await readFile(new URL('index.html', import.meta.url))

const server = createServer(async (request, response) => {
  const { pathname, searchParams } = new URL(request.url, 'http://app')
  if (pathname !== '/link') return response.setHeader('content-type', 'text/html; charset=utf-8').end(page)
  // Check here who the user is. The token never leaves this server.
  const link = await fetch(`${CLUSTER}/upload-links`, {
    method: 'POST',
    headers: { authorization: `Bearer ${TOKEN}` },
    body: JSON.stringify({ max_size: 10_000_000, name: searchParams.get('name'), metadata: { user: 'guest' } }),
  }).then((reply) => reply.json()).catch((error) => ({ message: error.message }))
  response.writeHead(link.url ? 200 : 502).end(JSON.stringify({ ...link, gateway: GATEWAY }))
}).listen(PORT, '127.0.0.1', () => console.log(`http://127.0.0.1:${server.address().port}`))
