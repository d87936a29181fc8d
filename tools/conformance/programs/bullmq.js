const readline = require("node:readline");
const { setTimeout } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const [role, port] = process.argv.slice(2);
const connection = { host: "127.0.0.1", port: Number(port) };
const report = (error) => console.error(error.message);

async function produce() {
  const queue = new Queue("jobs", { connection }).on("error", report);
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [first, count] = line.split(" ").map(Number);
    const jobs = Array.from({ length: count }, (_, at) => ({ name: "work", data: first + at }));
    const began = performance.now();
    try {
      await queue.addBulk(jobs);
      console.log(String((performance.now() - began) / 1000));
    } catch (error) {
      console.log("failed", error.message);
    }
  }
}

if (role === "worker") {
  new Worker("jobs", async (job) => console.log(await setTimeout(300, String(job.data))), { connection }).on("error", report);
} else {
  produce();
}
