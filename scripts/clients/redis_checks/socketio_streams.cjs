// Usage: node socketio_streams.cjs URL TOKEN SENTINEL_PORT...
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter } = require("@socket.io/redis-streams-adapter");
const IoRedis = require("ioredis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");
const { retry, sentinelOptions, until } = require("./sentinel.cjs");

const SERVERS = 20;
const MESSAGES = 1000;

const [, password, ...ports] = process.argv.slice(2);
const options = sentinelOptions(ports.map((port) => ["127.0.0.1", port]), password);

// Starts a server with one client, which collects the numbers that it receives.
async function startServer() {
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const redis = new IoRedis(options).on("error", () => {});
  const server = new Server(http, { adapter: createAdapter(redis), connectionStateRecovery: {} });
  const client = connect(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"], reconnection: false });
  const numbers = [];
  client.on("number", (number) => numbers.push(number)).on("question", (reply) => reply("here"));
  await once(client, "connect");
  return { redis, server, client, numbers };
}

async function main() {
  const nodes = await Promise.all(Array.from({ length: SERVERS }, startServer));
  const [sender, recovering] = nodes;
  const sent = [];
  const broadcast = (count) => {
    for (let index = 0; index < count; index++) {
      sender.server.emit("number", sent.length);
      sent.push(sent.length);
    }
  };
  const awaitDelivery = async () => {
    await until("all clients have all numbers", () => nodes.every(({ numbers }) => numbers.at(-1) === sent.at(-1)));
    for (const { numbers } of nodes) assert.deepEqual(numbers, sent);
  };
  const readers = async () => Number(/blocked_clients:(\d+)/.exec(await sender.redis.info("clients"))[1]);
  await until("all servers read the stream", async () => (await readers()) === SERVERS);
  await until("all servers subscribe", async () => (await sender.server.of("/").adapter.serverCount()) === SERVERS);
  broadcast(MESSAGES);
  await awaitDelivery();
  assert.equal((await sender.server.timeout(60_000).emitWithAck("question")).length, SERVERS);
  assert.equal((await sender.server.timeout(60_000).fetchSockets()).length, SERVERS);

  // A client that reconnects gets the broadcasts that it has missed from the stream.
  const disconnected = once(recovering.client, "disconnect");
  recovering.client.io.engine.close();
  await disconnected;
  await until("the session is stored", async () => (await sender.redis.keys("sio:session:*")).length === 1);
  broadcast(300);
  await until("its server has read them", () => nodes.at(-1).numbers.length === sent.length);
  await until("all servers wait again", async () => (await readers()) === SERVERS);
  await once(recovering.client.connect(), "connect");
  assert.ok(recovering.client.recovered);
  await awaitDelivery();

  console.log("ready");
  await once(process.stdin, "data");
  await retry("the group has a new primary", () => sender.redis.set("probe", 1));
  broadcast(MESSAGES);
  await awaitDelivery();
  console.log("done");
  process.exit();
}

main();
