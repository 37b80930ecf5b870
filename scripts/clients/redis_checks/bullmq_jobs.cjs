// BullMQ's producer and worker for job_queues.py, which describes the environment and the output.
// Usage: node bullmq_jobs.cjs produce | work
const { Queue, Worker } = require("bullmq");
const { retry, sentinelOptions, until } = require("./sentinel.cjs");

const { BACKLOG, BULK, JOBS, PORTS, TOKEN } = process.env;
const connection = sentinelOptions(PORTS.split(" ").map((port) => ["127.0.0.1", port]), TOKEN);

const warn = (error) => console.error(error.message);

async function produce() {
  const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: true } }).on("error", warn);
  for (let first = 0; first < JOBS; first += Number(BULK)) {
    const numbers = Array.from({ length: Math.min(BULK, JOBS - first) }, (_, offset) => first + offset);
    const jobs = numbers.map((number) => ({ name: "job", data: { number }, opts: { jobId: `job-${number}` } }));
    await until("the backlog shrinks", () => queue.getWaitingCount().then((count) => count < BACKLOG, warn));
    await retry("the jobs are added", () => queue.addBulk(jobs));
  }
  process.exit();
}

function work() {
  const events = [];
  const printEvents = (done) => process.stdout.write(events.splice(0).join(""), done);
  const run = async (job) => void events.push(`${Date.now()} 0 ${job.data.number}\n`);
  const options = { connection, concurrency: 200, lockDuration: 10_000, stalledInterval: 2000 };
  new Worker("jobs", run, options).on("error", warn);
  setInterval(printEvents, 100);
  process.on("SIGTERM", () => printEvents(() => process.exit()));
}

({ produce, work })[process.argv[2]]();
