// Usage: node bullmq_partition.cjs produce JOBS SECONDS SENTINEL... | work SENTINEL...
// The producer prints the id of each acknowledged job, and the worker that of each job that it runs.
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { retry, sentinelOptions } = require("./sentinel.cjs");

const PRODUCERS = 10;

const options = (sentinels) => ({ connection: sentinelOptions(sentinels.map((address) => address.split(":"))) });

// Spreads the jobs over `seconds`. A job keeps its id when it is retried, so it is added at most once.
async function produce(jobs, seconds, ...sentinels) {
  const queue = new Queue("jobs", options(sentinels)).on("error", () => {});
  const started = Date.now();
  const addEach = async (_, producer) => {
    for (let number = producer; number < jobs; number += PRODUCERS) {
      await sleep(Math.max(0, started + (1000 * seconds * number) / jobs - Date.now()));
      await retry("the job is added", () => queue.add("job", {}, { jobId: `job-${number}` }));
      console.log(`job-${number}`);
    }
  };
  await Promise.all(Array.from({ length: PRODUCERS }, addEach));
  process.stdout.write("", () => process.exit());
}

function work(...sentinels) {
  const timing = { concurrency: 50, lockDuration: 10_000, stalledInterval: 2000, maxStalledCount: 100 };
  new Worker("jobs", async (job) => console.log(job.id), { ...options(sentinels), ...timing }).on("error", () => {});
}

const [role, ...parameters] = process.argv.slice(2);
({ produce, work })[role](...parameters);
