// Usage: node clients.cjs URL TOKEN SENTINEL_PORT...
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const express = require("express");
const session = require("express-session");
const { rateLimit } = require("express-rate-limit");
const IoRedis = require("ioredis");
const redis = require("redis");

const [url, password, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));

async function checkExpress(client) {
  const app = express();
  const limits = new (require("rate-limit-redis").RedisStore)({ sendCommand: (...words) => client.sendCommand(words) });
  // connect-redis is only an ES module, and `import` ignores NODE_PATH.
  const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
  const sessions = new RedisStore({ client });
  app.use(rateLimit({ limit: 2, windowMs: 600_000, store: limits }));
  app.use(session({ store: sessions, secret: "key", resave: false, saveUninitialized: false }));
  app.get("/", (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  const visit = (cookie = "") => fetch(`http://127.0.0.1:${server.address().port}/`, { headers: { cookie } });
  const first = await visit();
  const cookie = first.headers.get("set-cookie").split(";")[0];
  assert.deepEqual([await first.json(), await (await visit(cookie)).json(), (await visit(cookie)).status], [1, 2, 429]);
  assert.equal((await sessions.all()).length, 1);
}

async function checkLocksAndLimits(client) {
  const redlock = new (require("redlock"))([client], { retryCount: 0 });
  const lock = await redlock.lock("lock", 60_000);
  await assert.rejects(redlock.lock("lock", 60_000));
  await (await lock.extend(60_000)).unlock();
  await redlock.lock("lock", 60_000);
  const limiter = new (require("rate-limiter-flexible").RateLimiterRedis)({ storeClient: client, points: 2, duration: 600 });
  await limiter.consume("alice", 2);
  await assert.rejects(limiter.consume("alice"), { remainingPoints: 0 });
  assert.equal((await limiter.get("alice")).consumedPoints, 3);
}

async function main() {
  const io = new IoRedis({ sentinels, name: "main", password, sentinelPassword: password }).on("error", () => {});
  const options = { password };
  const node = redis.createSentinel({ name: "main", sentinelRootNodes: sentinels, nodeClientOptions: options, sentinelClientOptions: options });
  await node.on("error", () => {}).connect();
  const direct = await redis.createClient({ url }).connect();
  await checkExpress(direct);
  await direct.close();
  await checkLocksAndLimits(io);
  assert.deepEqual([await io.incr("n"), await node.incr("n")], [1, 2]);
  console.log("ready");
  await once(process.stdin, "data");
  for (const client of [io, node]) {
    while (!(await client.set("after", "1").catch(() => false))) await sleep(50);
    assert.equal(await client.get("n"), "2");
  }
  console.log("done");
  process.exit();
}

main();
