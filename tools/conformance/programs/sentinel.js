// A client that is set up for Sentinel. For each line it increments a counter, and prints its site and the count.
const readline = require("node:readline");

const [library, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const report = (error) => console.error(String(error));

async function main() {
  const client =
    library === "ioredis"
      ? new (require("ioredis"))({ name: "mymaster", sentinels }).on("error", report)
      : await require("redis").createSentinel({ name: "mymaster", sentinelRootNodes: sentinels }).on("error", report).connect();
  for await (const _ of readline.createInterface({ input: process.stdin })) {
    const count = await client.incr(library);
    console.log(/^site:(\w+)/m.exec(await client.info("causal"))[1], String(count));
  }
}

main();
