// The pages of consumer groups, connections and messages, with a client of every protocol. Run by ui.mjs.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Partitioners } from "kafkajs";
import { base, bearer, broker, cluster, coordinator, expectError, follow, hasRow, node, open, send, shot, step, submit } from "./browser.mjs";
import { kafkaClient } from "./kafka.mjs";

// Repeats a long poll, or keeps a stream open, until the process exits.
function keepConsuming(name, url, { method = "GET", headers = {}, body } = {}) {
  const request = { method, headers: { ...bearer("app"), "user-agent": name, ...headers }, body: JSON.stringify(body) };
  (async () => {
    for (;;) {
      await fetch(url, request).then((response) => response.arrayBuffer()).catch(() => null);
      await sleep(1000);
    }
  })();
}

async function startHttpConsumers() {
  const json = { "content-type": "application/json" };
  await send("PUT", `${broker}/v1/queues/mail`, {});
  await send("PUT", `${broker}/v1/topics/events/subscriptions/live`, {});
  await send("PUT", `${broker}/streams/chat`);
  const pull = { method: "POST", headers: json, body: { wait_seconds: 20 } };
  keepConsuming("mail-worker <b>", `${base}/broker/v1/queues/mail/receive`, pull);
  keepConsuming("indexer", `${broker}/v1/topics/events/subscriptions/live/pull`, pull);
  keepConsuming("ticker", `${broker}/v1/topics/events/messages`, { headers: { accept: "text/event-stream" } });
  keepConsuming("sqs-worker", `${broker}/`, {
    method: "POST",
    headers: { "content-type": "application/x-amz-json-1.0", "x-amz-target": "AmazonSQS.ReceiveMessage" },
    body: { QueueUrl: `${broker}/000000000000/mail`, WaitTimeSeconds: 20 },
  });
  keepConsuming("chat-reader", `${broker}/streams/chat?offset=now&live=long-poll`);
  keepConsuming("cache", `${node("replica-1").url}/v1/changes?prefix=session:`);
  keepConsuming("etcd-watcher", `${coordinator}/v3/watch`, { method: "POST", headers: json, body: { create_request: { key: btoa("app/"), range_end: btoa("app0") } } });
  const consul = `http://${node("coordinator-1").addresses["consul.listen"]}/v1/kv/app/config`;
  const index = (await fetch(consul, { headers: bearer("app") })).headers.get("x-consul-index");
  keepConsuming("consul-template", `${consul}?index=${index}`);
}

// Produces 60 records to `events`. The group `billing/eu` consumes them, and `audit` has stopped at offset 5.
async function startKafkaClients() {
  const kafka = kafkaClient("billing-1");
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  await producer.connect();
  const keys = ["order:1", "order 2", Buffer.from([0xff, 0x00])];
  const messages = Array.from({ length: 60 }, (_, number) => ({ partition: number % 2, key: keys[number % 3], value: `event-${number}` }));
  await producer.send({ topic: "events", messages });
  await send("POST", `${broker}/v1/consumer-groups/audit/reset`, { topic: "events", to: "5" });
  const consumer = kafka.consumer({ groupId: "billing/eu", sessionTimeout: 120_000, rebalanceTimeout: 120_000 });
  await consumer.connect();
  await consumer.subscribe({ topic: "events", fromBeginning: true });
  await consumer.run({ eachBatch: async () => {} });
}

// Returns the text of one column of the rows on all pages.
async function allPages(page, testId, column, nextLink) {
  const cells = [];
  for (;;) {
    cells.push(...(await page.locator(`[data-testid="${testId}"] td:nth-child(${column})`).allInnerTexts()));
    const next = page.getByRole("link", { name: nextLink });
    if ((await next.count()) === 0) return cells;
    await follow(page, next);
  }
}

async function findMessages(page, fields) {
  await page.goto(`${base}/ui/topics/events/messages`);
  for (const [name, value] of Object.entries(fields)) {
    const field = page.locator(`form.search [name="${name}"]`);
    await (name === "partition" ? field.selectOption(value) : field.fill(value));
  }
  await submit(page, "Find messages");
  return allPages(page, "message", 4, /Older|Newer|Continue/);
}

export async function testConsumers(page) {
  await send("PUT", `${broker}/v1/topics/events`, { partitions: 2, retention: { seconds: 604800 } });
  await send("PUT", `${broker}/v1/topics/events/subscriptions/archive`, {});
  await send("PUT", `${broker}/v1/topics/orders/subscriptions/hook`, { push: { url: `${broker}/livez?secret=hunter2` } });
  await startKafkaClients();
  await startHttpConsumers();

  await step("Kafka groups and subscriptions are listed by lag, also in the overview", async () => {
    for (const path of ["/ui", "/ui/consumer-groups"]) {
      await page.goto(base + path);
      await hasRow(page, "group", /archive\s+60\s+waiting\s+subscription\s+events/);
      await hasRow(page, "group", /audit\s+50\s+no members\s+Kafka group\s+events\s+0/);
    }
    await hasRow(page, "group", /billing\/eu\s+0\s+stable\s+Kafka group\s+events\s+1/);
    await follow(page, page.getByRole("link", { name: "billing/eu" }));
    await hasRow(page, "partition", /events\s+1\s+0\s+30\s+30\s+billing-1 at 127\.0\.0\.1/);
    await page.goto(`${base}/ui/consumer-groups/kafka?group=audit`);
    await page.getByLabel("Position").fill("20");
    await submit(page, "Reset offsets");
    await hasRow(page, "partition", /events\s+0\s+10\s+20\s+30/);
  });

  await step("the consumers of every protocol have an address, a name, a user and a resource", async () => {
    await page.goto(`${base}/ui/consumers`);
    for (const row of [
      /queue mail\s+HTTP\s+127\.0\.0\.1\s+via 127\.0\.0\.1\s+mail-worker <b>\s+app\s+broker-\d/,
      /subscription events\/live\s+HTTP\s+127\.0\.0\.1\s+indexer\s+app\s+broker-1/,
      /topic events\s+SSE\s+\S+\s+ticker\s+app/,
      /queue mail\s+SQS\s+\S+\s+sqs-worker\s+app/,
      /stream \/?chat\s+Durable Streams\s+\S+\s+chat-reader\s+app/,
      /topic events\s+Kafka\s+\S+\s+billing-1\s+app/,
      /consumer group billing\/eu\s+Kafka\s+\S+\s+billing-1\s+app/,
      /key prefix session:\s+SSE\s+\S+\s+cache\s+app\s+replica-1/,
      /key prefix app\/\s+etcd\s+\S+\s+etcd-watcher\s+app\s+coordinator-1/,
      /key app\/config\s+Consul\s+\S+\s+consul-template\s+app/,
    ]) {
      await hasRow(page, "consumer", row);
    }
    await hasRow(page, "webhook", /orders\/hook\s+http:/);
    assert.doesNotMatch(await page.content(), /hunter2/);
    await page.goto(`${base}/ui/queues/mail`);
    await hasRow(page, "consumer", /sqs-worker/);
  });

  await step("connections are listed by protocol, and the pages have each of them once", async () => {
    await page.goto(`${base}/ui/connections?protocol=kafka`);
    await hasRow(page, "connection", /127\.0\.0\.1:\d+\s+Kafka\s+billing-1\s+app\s+broker-\d[^]*topic events/);
    await page.goto(`${base}/ui/connections?search=SESSION-cache`);
    await hasRow(page, "connection", /Redis\s+session-cache\s+app\s+replica-\d/);
    const sockets = [];
    for (let number = 0; number < 130; number++) {
      const [host, port] = node(`replica-${1 + (number % 2)}`).addresses["redis.listen"].split(":");
      const socket = connect(Number(port), host);
      socket.write(`HELLO 2 AUTH default ${cluster.tokens.app} SETNAME pool-${number}\r\n`);
      await once(socket, "data");
      sockets.push(socket);
    }
    await page.goto(`${base}/ui/connections?search=pool-`);
    const names = await allPages(page, "connection", 3, "Next page");
    assert.deepEqual([names.length, new Set(names).size], [130, 130]);
    for (const socket of sockets) socket.destroy();
    await page.getByText("No matching connections.").waitFor();
  });

  await step("a topic shows its settings, and its messages are found by offset, time and key", async () => {
    await page.goto(`${base}/ui/topics/events`);
    assert.match(await page.locator("#settings").innerText(), /Partitions\s+2\s+Replicas\s+3\s+Retention time\s+7 d/);
    assert.deepEqual(await findMessages(page, { partition: "1", offset: "28" }), ["event-57", "event-59"]);
    const all = await findMessages(page, { time: "2020-01-31 12:00" });
    assert.deepEqual([all.length, new Set(all).size], [60, 60]);
    assert.deepEqual(await findMessages(page, { time: "2999-01-01" }), []);
    assert.equal((await findMessages(page, { key: "order 2" })).length, 20);
    assert.deepEqual(await findMessages(page, { key: "\\xff\\x00", partition: "0", offset: "25" }), ["event-50", "event-56"]);
    await page.goto(`${base}/ui/topics/events`);
    await page.locator('textarea[name="data"]').fill("7");
    await page.getByLabel("Key", { exact: true }).fill("\\xff\\x00");
    await submit(page, "Publish");
    assert.equal((await findMessages(page, { key: "\\xff\\x00" })).length, 21);
  });

  await step("a token with prefixes sees only its own topics, groups, consumers and keys", async () => {
    const restricted = await open({}, "team");
    await restricted.goto(`${base}/ui/topics`);
    assert.deepEqual(await restricted.locator("#topics td:first-child").allInnerTexts(), ["events"]);
    await follow(restricted, restricted.getByRole("link", { name: "events" }));
    await hasRow(restricted, "consumer", /ticker/);
    await restricted.goto(`${base}/ui/consumer-groups`);
    for (const row of [/^audit/, /^archive/]) await hasRow(restricted, "group", row);
    assert.deepEqual((await restricted.locator("#groups td:first-child").allInnerTexts()).toSorted(), ["archive", "audit", "live"]);
    await expectError(restricted, () => restricted.goto(`${base}/ui/connections`), /lacks the role `read`/);
    await expectError(restricted, () => restricted.goto(`${base}/ui/store`), /only for the prefixes/);
    await shot(restricted, "restricted-store");
    await follow(restricted, restricted.getByRole("link", { name: "user:" }));
    await hasRow(restricted, "key", /user:1/);
    await restricted.context().close();
    for (const url of [`${broker}/v1/node/consumers?name=mail`, `${broker}/v1/subscriptions`, `${coordinator}/v1/node/connections`]) {
      assert.equal((await fetch(url, { headers: bearer("team") })).status, 403, url);
    }
  });
}
