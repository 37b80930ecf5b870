// Usage: node bullmq.cjs URL TOKEN SENTINEL_PORT...
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { retry, sentinelOptions, until } = require("./sentinel.cjs");

const JOBS = 10_000;
const WORKERS = 10;
const BULK_JOBS = 100;

const [url, password, ...ports] = process.argv.slice(2);
const direct = { connection: { url } };
const failover = { connection: sentinelOptions(ports.map((port) => ["127.0.0.1", port]), password) };

async function checkKindsOfJobs() {
  const queue = new Queue("kinds", direct);
  const events = new QueueEvents("kinds", { ...direct, lastEventId: "0" });
  const progress = [];
  events.on("progress", ({ data }) => progress.push(data));
  const names = [];
  const run = async (job) => {
    names.push(job.name);
    if (job.attemptsMade < (job.data.failures ?? 0)) throw new Error("the job fails");
    if (job.name === "sum") return Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value);
    if (job.name === "reporting") await job.updateProgress(50);
    return job.data.value;
  };
  await queue.add("low", {}, { priority: 9 });
  await queue.add("high", {}, { priority: 1 });
  const worker = new Worker("kinds", run, { ...direct, name: "first" });
  const result = async (...job) => (await queue.add(...job)).waitUntilFinished(events);

  await until("the prioritized jobs have run", () => names.length === 2);
  assert.deepEqual(names, ["high", "low"]);
  assert.equal((await queue.getWorkers()).length, 1);
  assert.equal(await result("delayed", { value: 1 }, { delay: 300 }), 1);
  assert.equal(await result("retried", { value: 2, failures: 2 }, { attempts: 3, backoff: 70 }), 2);
  await assert.rejects(result("failed", { failures: 9 }, { attempts: 2 }), /the job fails/);
  assert.equal(await queue.getFailedCount(), 1);
  await result("reporting", {});
  await until("the progress is reported", () => progress.includes(50));

  await queue.upsertJobScheduler("tick", { every: 100, limit: 5 }, { name: "repeated" });
  await until("the job has repeated", () => names.filter((name) => name === "repeated").length === 5);

  const flows = new FlowProducer(direct);
  const children = Array.from({ length: 30 }, (_, value) => ({ name: "term", queueName: "kinds", data: { value } }));
  const flow = await flows.add({ name: "sum", queueName: "kinds", data: {}, children });
  assert.equal(await flow.job.waitUntilFinished(events), (29 * 30) / 2);

  await worker.close();
  assert.ok((await queue.clean(0, 0, "completed")).length > 30);
  await queue.obliterate();
  assert.equal(await queue.getFailedCount(), 0);
  await Promise.all([flows, events, queue].map((client) => client.close()));
}

async function checkStalledJob() {
  const options = { ...direct, lockDuration: 500, stalledInterval: 200, maxStalledCount: 100 };
  const queue = new Queue("stalls", direct);
  const events = new QueueEvents("stalls", { ...direct, lastEventId: "0" });
  const stalled = once(events, "stalled");
  const crashing = new Worker("stalls", () => new Promise(() => {}), options);
  const active = once(crashing, "active");
  const job = await queue.add("interrupted", {});
  await active;
  await crashing.close(true);
  const worker = new Worker("stalls", async () => "recovered", { ...options, lockDuration: 30_000 });
  assert.equal(await job.waitUntilFinished(events), "recovered");
  assert.equal((await stalled)[0].jobId, job.id);
  await Promise.all([worker, events, queue].map((client) => client.close()));
}

// Stalls the primary while half of the jobs are added and some of them run.
async function checkStallOfPrimary() {
  const ignore = () => {};
  const queue = new Queue("load", { ...failover, streams: { events: { maxLen: 10 * JOBS } } }).on("error", ignore);
  const announced = new Set();
  const events = new QueueEvents("load", { ...failover, lastEventId: "0" }).on("error", ignore);
  events.on("completed", ({ jobId }) => announced.add(jobId));
  const runs = [];
  const options = { ...failover, concurrency: 10, lockDuration: 10_000, stalledInterval: 2000, maxStalledCount: 100 };
  for (let count = 0; count < WORKERS; count++) {
    new Worker("load", async (job) => void runs.push(job.id), options).on("error", ignore);
  }
  for (let first = 0; first < JOBS; first += BULK_JOBS) {
    if (first === JOBS / 2) {
      await until("the workers run", () => runs.length > 0);
      // The producer does not wait for the pause, so that it has requests in flight.
      console.log("ready");
    }
    const job = (_, index) => ({ name: "job", data: {}, opts: { jobId: `job-${first + index}` } });
    await retry("the jobs are added", () => queue.addBulk(Array.from({ length: BULK_JOBS }, job)));
  }
  await once(process.stdin, "data");
  await retry("a job is added", () => queue.add("job", {}, { jobId: "last" }));
  await until("every job is announced as completed", () => announced.size === JOBS + 1);
  assert.equal(new Set(runs).size, JOBS + 1);
  assert.equal(await queue.getCompletedCount(), JOBS + 1);
  console.error(`${JOBS} jobs, ${runs.length - JOBS - 1} ran again`);
}

async function main() {
  await checkKindsOfJobs();
  await checkStalledJob();
  await checkStallOfPrimary();
  console.log("done");
  process.exit();
}

main();
