// The nats.js program of the suite. fixture.py describes its commands.

const assert = require("node:assert/strict");
const { randomUUID } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { jetstream, jetstreamManager } = require("@nats-io/jetstream");
const nats = require("@nats-io/transport-node");

const timeout = 120_000;
const RETRY_INTERVAL_MS = 50;
const MESSAGES = 100;

function connect(text) {
  const url = new URL(text);
  const options = { servers: url.host, timeout, maxReconnectAttempts: -1, reconnectTimeWait: RETRY_INTERVAL_MS };
  const security = url.protocol === "tls:" ? { token: decodeURIComponent(url.username), tls: {} } : {};
  return nats.connect({ ...options, ...security });
}

function subscribe(connection, subject, onMessage, options = {}) {
  const callback = (error, message) => {
    assert.ifError(error);
    onMessage(message);
  };
  return connection.subscribe(subject, { ...options, callback });
}

// Returns when the publisher's server knows the subscriber's interest, and the subscriber has its earlier messages.
async function synchronize(publisher, subscriber) {
  const probe = `probe.${randomUUID()}`;
  subscribe(subscriber, probe, (request) => request.respond());
  while (!(await publisher.request(probe).catch(() => false))) {
    await sleep(RETRY_INTERVAL_MS);
  }
}

async function headersAndWildcards(publisher, subscriber) {
  const received = [];
  subscribe(subscriber, "orders.*.>", (message) => received.push(message), { max: 2 });
  await synchronize(publisher, subscriber);
  const headers = nats.headers();
  headers.append("Tag", "a");
  headers.append("Tag", "b");
  publisher.publish("orders.eu", "too short");
  publisher.publish("orders.eu.created", "tagged", { headers });
  // For empty headers, nats.js sends HPUB with a header size of 0.
  publisher.publish("orders.us.created", "bare", { headers: nats.headers() });
  publisher.publish("orders.us.created", "beyond the limit");
  await synchronize(publisher, subscriber);
  assert.deepEqual(received.map((message) => message.string()), ["tagged", "bare"]);
  assert.deepEqual(received[0].headers.values("Tag"), ["a", "b"]);
}

async function queueGroup(publisher, members) {
  const received = [];
  for (const member of members) {
    subscribe(member, "jobs", (message) => received.push(message.json()), { queue: "workers" });
    await synchronize(publisher, member);
  }
  const jobs = [...Array(MESSAGES).keys()];
  jobs.forEach((job) => publisher.publish("jobs", JSON.stringify(job)));
  for (const member of members) {
    await synchronize(publisher, member);
  }
  assert.deepEqual(received.sort((a, b) => a - b), jobs);
}

async function requests(requester, responder) {
  for (const connection of [requester, responder]) {
    subscribe(connection, "upper", (request) => request.respond(request.string().toUpperCase()));
  }
  await synchronize(requester, responder);
  // Without the shared inbox, each request has its own subscription.
  for (const noMux of [false, true]) {
    assert.equal((await requester.request("upper", "abc", { timeout, noMux })).string(), "ABC");
    await assert.rejects(requester.request("missing", "", { timeout, noMux }), (error) => error.isNoResponders());
  }
  const replies = [];
  const options = { strategy: "count", maxMessages: 2, maxWait: timeout };
  for await (const reply of await requester.requestMany("upper", "x", options)) {
    replies.push(reply.string());
  }
  assert.deepEqual(replies, ["X", "X"]);
}

async function jetStreamFails(connection) {
  await assert.rejects(jetstreamManager(connection, { timeout }), { name: "JetStreamNotEnabled" });
  await assert.rejects(jetstream(connection, { timeout }).publish("unstored"), { name: "JetStreamNotEnabled" });
}

async function drain(connection) {
  let handled = 0;
  subscribe(connection, "drained", () => handled++);
  for (let number = 0; number < MESSAGES; number++) {
    connection.publish("drained");
  }
  await connection.drain();
  assert.equal(handled, MESSAGES);
}

async function basics(publisherUrl, subscriberUrl) {
  const publisher = await connect(publisherUrl);
  const subscriber = await connect(subscriberUrl);
  await headersAndWildcards(publisher, subscriber);
  await queueGroup(publisher, [publisher, subscriber]);
  await requests(publisher, subscriber);
  await jetStreamFails(publisher);
  await drain(subscriber);
  await publisher.close();
  console.log("done");
}

async function rounds(publisherUrl, subscriberUrl, subject, sizeText) {
  const size = Number(sizeText);
  let received = 0;
  let inOrder = 0;
  subscribe(await connect(subscriberUrl), subject, (message) => {
    if (message.reply) {
      message.respond(`${received} ${inOrder}`);
      received = inOrder = 0;
    } else {
      inOrder += message.json() === received ? 1 : 0;
      received++;
    }
  });
  const publisher = await connect(publisherUrl);
  const report = () => publisher.request(subject, "", { timeout: 5000 + size });
  const round = async () => {
    await report();
    for (let number = 0; number < size; number++) {
      publisher.publish(subject, `${number}`);
    }
    return (await report()).string() === `${size} ${size}` ? "round" : "wrong";
  };
  for (;;) {
    console.log(await round().catch(() => "failed"));
    await sleep(RETRY_INTERVAL_MS);
  }
}

({ basics, rounds })[process.argv[2]](...process.argv.slice(3));
