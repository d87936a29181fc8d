// A Socket.IO server with one socket at each site. For an empty line it prints what the last server gets from all of them.
// For any other it prints how many broadcasts each socket has had, and for "broadcast" every server first makes one.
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
  const servers = [];
  const heard = ports.map(() => 0);
  for (const port of ports) {
    const listener = http.createServer().listen(0, "127.0.0.1");
    server = new Server(listener, { adapter: adapter(new Redis(Number(port), "127.0.0.1")) });
    await once(listener, "listening");
    const at = servers.push(server) - 1;
    const socket = connect(`http://127.0.0.1:${listener.address().port}`).on("news", () => heard[at]++);
    await once(socket.on("ask", (answer) => answer(port)), "connect");
  }
  for await (const line of readline.createInterface({ input: process.stdin })) {
    if (line === "broadcast") servers.forEach((each) => each.emit("news"));
    if (line) {
      console.log(heard.join(" "));
      continue;
    }
    try {
      console.log(`${(await server.fetchSockets()).length} ${(await server.timeout(5000).emitWithAck("ask")).length}`);
    } catch (error) {
      console.log("failed", error.message);
    }
  }
}

main();
