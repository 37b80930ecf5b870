// Helpers of the Node.js programs that follow the primary through Sentinel.
const { setTimeout: sleep } = require("node:timers/promises");

const WAIT_MS = 240_000;

// Returns the options of an ioredis client that also leaves a frozen or unreachable primary.
function sentinelOptions(addresses, password) {
  return {
    sentinels: addresses.map(([host, port]) => ({ host, port: Number(port) })),
    name: "main",
    password,
    sentinelPassword: password,
    sentinelCommandTimeout: 2000,
    connectTimeout: 2000,
    failoverDetector: true,
    maxRetriesPerRequest: null,
  };
}

async function until(what, condition) {
  const deadline = Date.now() + WAIT_MS;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`timed out waiting until ${what}`);
    await sleep(50);
  }
}

// Repeats a request until it is acknowledged.
const retry = (what, request) => until(what, () => request().then(() => true, () => false));

module.exports = { sentinelOptions, until, retry };
