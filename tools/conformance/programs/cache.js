// node-redis with its client-side cache. For each line it reads that key, and prints the value and the hits so far.
const readline = require("node:readline");
const { BasicClientSideCache, createClient } = require("redis");

async function main() {
  const cache = new BasicClientSideCache();
  const socket = { host: "127.0.0.1", port: Number(process.argv[2]) };
  const client = await createClient({ RESP: 3, socket, clientSideCache: cache }).connect();
  for await (const key of readline.createInterface({ input: process.stdin })) {
    console.log(await client.get(key), String(cache.stats().hitCount));
  }
}

main();
