// Runs Helia, an IPFS node in JavaScript, on loopback:
//
//   node node.mjs dht [MULTIADDR...]  as a server of the DHT for local networks, connected to these nodes
//   node node.mjs router URL          with an HTTP router instead of the DHT
//
// Prints {"ready": true, "address": MULTIADDR}, then a line {"result": ...} for each command on standard input:
// add FILE, get CID FILE. The result 0 means success.
import { readFile, writeFile } from 'node:fs/promises'
import { createInterface } from 'node:readline'
import { bitswap } from '@helia/block-brokers'
import { delegatedRoutingV1HttpApiClient } from '@helia/delegated-routing-v1-http-api-client'
import { libp2pRouting } from '@helia/routers'
import { unixfs } from '@helia/unixfs'
import { Helia } from '@helia/utils'
import { identify } from '@libp2p/identify'
import { kadDHT, passthroughMapper } from '@libp2p/kad-dht'
import { noise } from '@libp2p/noise'
import { ping } from '@libp2p/ping'
import { tcp } from '@libp2p/tcp'
import { yamux } from '@libp2p/yamux'
import { multiaddr } from '@multiformats/multiaddr'
import { MemoryBlockstore } from 'blockstore-core'
import { MemoryDatastore } from 'datastore-core'
import { createLibp2p } from 'libp2p'
import { CID } from 'multiformats/cid'

// Node.js 20 lacks this function.
Promise.withResolvers ??= function () {
  const parts = {}
  parts.promise = new Promise((resolve, reject) => Object.assign(parts, { resolve, reject }))
  return parts
}

const [mode, ...peers] = process.argv.slice(2)
const routing = mode === 'router'
  ? delegatedRoutingV1HttpApiClient({ url: peers.pop() })
  : kadDHT({
    protocol: '/ipfs/lan/kad/1.0.0',
    clientMode: false,
    peerInfoMapper: passthroughMapper
  })
const libp2p = await createLibp2p({
  addresses: { listen: ['/ip4/127.0.0.1/tcp/0'] },
  transports: [tcp()],
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()],
  connectionGater: { denyDialMultiaddr: () => false },
  // With one stream for pings, Helia aborts a connection if its heartbeat meets a ping of its DHT.
  services: { identify: identify(), ping: ping({ maxInboundStreams: 32, maxOutboundStreams: 32 }), routing }
})
const helia = new Helia({
  libp2p,
  blockstore: new MemoryBlockstore(),
  datastore: new MemoryDatastore(),
  blockBrokers: [bitswap()],
  routers: [libp2pRouting(libp2p)]
})
await helia.start()
for (const address of peers) await libp2p.dial(multiaddr(address))

const files = unixfs(helia)
const commands = {
  async add (file) {
    const cid = await files.addBytes(await readFile(file))
    await helia.routing.provide(cid)
    return cid.toString()
  },
  // Unlike Kubo, Helia never repeats a search or a request.
  async get (cid, file, attempts = 3) {
    const parts = []
    try {
      const signal = AbortSignal.timeout(20_000)
      for await (const part of files.cat(CID.parse(cid), { signal })) parts.push(part)
    } catch (error) {
      console.error(`Helia failed to get ${cid} after ${parts.length} blocks:`, error)
      if (attempts === 1) throw error
      return commands.get(cid, file, attempts - 1)
    }
    await writeFile(file, Buffer.concat(parts))
    return 0
  }
}
const respond = value => console.log(JSON.stringify(value))
respond({ ready: true, address: libp2p.getMultiaddrs()[0].toString() })
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...args] = line.split(' ')
  respond({ result: await commands[name](...args).catch(String) })
}
process.exit()
