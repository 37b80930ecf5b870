// amqplib with its default settings; see `BasicsCheck` and `RoundChecks` in fixture.py.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const amqp = require("amqplib");

// Starts a consumer, and returns a function that resolves to its next delivery, or to null after a cancel.
async function subscribe(channel, queue, options) {
  const deliveries = [];
  await channel.consume(queue, (message) => deliveries.push(message), options);
  return async () => {
    while (deliveries.length === 0) await sleep(5);
    return deliveries.shift();
  };
}

async function checkRouting(connection) {
  const channel = await connection.createConfirmChannel();
  await channel.assertExchange("orders", "topic");
  await channel.assertExchange("audit", "fanout");
  await channel.bindExchange("audit", "orders", "order.#");
  const { queue } = await channel.assertQueue("", { exclusive: true });
  await channel.bindQueue(queue, "audit", "");
  const next = await subscribe(channel, queue);

  const headers = { count: 70000, ratio: 0.5, binary: Buffer.from([0, 255]), list: [1, "a"], table: { yes: true } };
  const body = Buffer.alloc(300_000, "frames");
  channel.publish("orders", "order.eu.created", body, { headers, persistent: true, contentType: "text/plain" });
  await channel.waitForConfirms();
  const message = await next();
  assert.deepEqual(message.content, body);
  assert.deepEqual({ ...message.properties.headers, table: { ...message.properties.headers.table } }, headers);
  assert.equal(message.fields.exchange, "orders");
  assert.equal(message.fields.routingKey, "order.eu.created");
  channel.ack(message);

  const returned = once(channel, "return");
  channel.publish("orders", "invoice", Buffer.from("unroutable"), { mandatory: true });
  assert.equal((await returned)[0].fields.replyCode, 312);
}

async function checkDeadLetters(connection) {
  const channel = await connection.createChannel();
  await channel.assertQueue("jobs", { deadLetterExchange: "", deadLetterRoutingKey: "failed", maxPriority: 5 });
  await channel.assertQueue("failed");
  await channel.prefetch(1);
  const nextJob = await subscribe(channel, "jobs");
  const nextFailure = await subscribe(channel, "failed", { noAck: true });
  channel.sendToQueue("jobs", Buffer.from("job"), { priority: 200 });
  channel.nack(await nextJob());
  const again = await nextJob();
  assert.equal(again.fields.redelivered, true);
  channel.reject(again, false);
  const [death] = (await nextFailure()).properties.headers["x-death"];
  assert.deepEqual([death.queue, death.reason, death.count], ["jobs", "rejected", 1]);

  const other = await connection.createChannel();
  await other.deleteQueue("jobs");
  assert.equal(await nextJob(), null);
}

async function checkErrors(connection) {
  const channel = await connection.createChannel();
  channel.on("error", () => {});
  await assert.rejects(channel.assertQueue("failed", { durable: false }), { code: 406, classId: 50, methodId: 10 });
}

async function basics(url) {
  const connection = await amqp.connect(url);
  await checkRouting(connection);
  await checkDeadLetters(connection);
  await checkErrors(connection);
  await connection.close();
  console.log("done");
}

async function rounds(url, queue, size) {
  const connection = await amqp.connect(url);
  const consumer = await connection.createChannel();
  const publisher = await connection.createConfirmChannel();
  const missing = new Set();
  await consumer.consume(queue, (message) => {
    missing.delete(message.content.toString());
    consumer.ack(message);
  });
  const isNacked = (body) => new Promise((resolve) => publisher.sendToQueue(queue, Buffer.from(body), {}, resolve));
  const publish = async (body) => {
    missing.add(body);
    while (await isNacked(body)) await sleep(50);
  };
  for (let first = 0; ; first += size) {
    await Promise.all(Array.from({ length: size }, (_, index) => publish(String(first + index))));
    while (missing.size > 0) await sleep(5);
    console.log("round");
  }
}

const [mode, url, queue, size] = process.argv.slice(2);
if (mode === "basics") basics(url);
else rounds(url, queue, Number(size));
