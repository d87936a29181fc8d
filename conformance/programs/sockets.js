// A Socket.IO server with one socket at each site. For each line it prints what the last server gets from all of them.
const http = require("node:http");
const readline = require("node:readline");
const { once } = require("node:events");
const Redis = require("ioredis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");

const [kind, ...ports] = process.argv.slice(2);

function adapter(client) {
  if (kind === "streams") return require("@socket.io/redis-streams-adapter").createAdapter(client);
  return require("@socket.io/redis-adapter").createAdapter(client, client.duplicate());
}

async function main() {
  let server;
  for (const port of ports) {
    const listener = http.createServer().listen(0, "127.0.0.1");
    server = new Server(listener, { adapter: adapter(new Redis(Number(port), "127.0.0.1")) });
    await once(listener, "listening");
    await once(connect(`http://127.0.0.1:${listener.address().port}`).on("ask", (answer) => answer(port)), "connect");
  }
  for await (const _ of readline.createInterface({ input: process.stdin })) {
    try {
      console.log(`${(await server.fetchSockets()).length} ${(await server.timeout(5000).emitWithAck("ask")).length}`);
    } catch (error) {
      console.log("failed", error.message);
    }
  }
}

main();
