// Runs Socket.IO servers with the Redis adapter, before, during and after a pause of the primary.
//
// Usage: socket_io.cjs classic|sharded URL TOKEN PORT...
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter, createShardedAdapter } = require("@socket.io/redis-adapter");
const Redis = require("ioredis");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");

const SERVERS = 15;
const CLIENTS_PER_SERVER = 20;
const BROADCASTS = 100;
const TIMEOUT_MS = 120_000;
const [mode, , password, ...ports] = process.argv.slice(2);

// Both libraries report each lost connection, and then reconnect and subscribe again.
const ignoreError = () => {};
// The adapter does not await its PUBLISH, which fails while the group has no primary.
process.on("unhandledRejection", ignoreError);

/** Returns an ioredis client of the current primary. */
async function clientOfPrimary() {
  const sentinels = ports.map((port) => ({ host: "127.0.0.1", port }));
  const client = new Redis({ sentinels, name: "main", password, sentinelPassword: password });
  client.on("error", ignoreError);
  await once(client, "ready");
  return client;
}

/** Returns a node-redis client that stays with one node, whatever its role is. */
function clientOfNode(number) {
  const url = `redis://:${password}@127.0.0.1:${ports[number % ports.length]}`;
  return createClient({ url }).on("error", ignoreError).connect();
}

async function until(what, condition) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting until ${what}`);
    await sleep(100);
  }
}

/** Starts the servers of one application, each with its clients. Every other client is in the room "even". */
async function startApplication(prefix, newRedisClient) {
  const servers = [];
  const clients = [];
  for (let number = 0; number < SERVERS; number++) {
    const pair = [await newRedisClient(number), await newRedisClient(number)];
    const adapter =
      mode === "sharded"
        ? createShardedAdapter(...pair, { channelPrefix: prefix })
        : createAdapter(...pair, { key: prefix, requestsTimeout: TIMEOUT_MS });
    const listener = createServer().listen(0, "127.0.0.1");
    await once(listener, "listening");
    const server = new Server(listener, { adapter });
    server.on("connection", (socket) => socket.join(socket.handshake.query.room));
    servers.push(server);
    for (let index = 0; index < CLIENTS_PER_SERVER; index++) {
      const query = { room: index % 2 ? "odd" : "even" };
      const options = { transports: ["websocket"], forceNew: true, query };
      const socket = connect(`http://127.0.0.1:${listener.address().port}`, options);
      const client = { room: query.room, numbers: [], probes: new Set() };
      socket.on("number", (value) => client.numbers.push(value));
      socket.on("probe", (value) => client.probes.add(value));
      await once(socket, "connect");
      clients.push(client);
    }
  }
  return { servers, clients };
}

/** Waits until every server reaches every client, and then checks that no broadcast is lost or reordered. */
async function checkBroadcasts({ servers, clients }, phase) {
  for (const [number, server] of servers.entries()) {
    const probe = `${phase} ${number}`;
    await until(`server ${number} reaches all clients`, () => {
      server.to("even").emit("probe", probe);
      server.to("odd").emit("probe", probe);
      return clients.every((client) => client.probes.has(probe));
    });
  }
  const numbers = Array.from({ length: BROADCASTS }, (_, number) => number);
  for (const number of numbers) {
    servers[1].to("even").emit("number", number);
    servers[2].to("odd").emit("number", -number - 1);
  }
  await until("all broadcasts arrive", () => clients.every((client) => client.numbers.length >= BROADCASTS));
  for (const client of clients) {
    const expected = client.room === "even" ? numbers : numbers.map((number) => -number - 1);
    assert.deepEqual(client.numbers.splice(0), expected);
  }
}

async function main() {
  const onPrimary = await startApplication("app:primary", clientOfPrimary);
  const onAllNodes = await startApplication("app:all", clientOfNode);
  const check = async (phase) => {
    await checkBroadcasts(onPrimary, phase);
    await checkBroadcasts(onAllNodes, phase);
    // The adapter counts the servers with PUBSUB NUMSUB, so they must all use one node.
    assert.equal((await onPrimary.servers[0].fetchSockets()).length, onPrimary.clients.length);
  };
  await check("before");
  const traffic = setInterval(() => {
    for (const { servers } of [onPrimary, onAllNodes]) {
      servers[1].emit("noise");
    }
  }, 100);
  console.log("ready");
  await once(process.stdin, "data");
  clearInterval(traffic);
  await check("after");
  console.log("done");
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
