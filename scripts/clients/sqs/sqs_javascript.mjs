// Tests a broker with the AWS SDK for JavaScript v3 and sqs-consumer: node sqs_javascript.mjs PORT.
// The SDK verifies the MD5 digest of every message body that it sends or receives.
import assert from "node:assert/strict";
import { once } from "node:events";
import { SQS, QueueDoesNotExist, QueueNameExists, paginateListQueues } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";

const options = {
  endpoint: `http://127.0.0.1:${process.argv[2]}`,
  region: "eu-west-1",
  credentials: { accessKeyId: "key", secretAccessKey: "secret" },
  maxAttempts: 1,
};
const sqs = new SQS(options);

async function createQueue(QueueName, Attributes) {
  return (await sqs.createQueue({ QueueName, Attributes })).QueueUrl;
}

async function queueAttributes(QueueUrl) {
  return (await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["All"] })).Attributes;
}

async function assertEmpty(queueUrl) {
  const attributes = await queueAttributes(queueUrl);
  assert.equal(attributes.ApproximateNumberOfMessages, "0");
  assert.equal(attributes.ApproximateNumberOfMessagesNotVisible, "0");
}

// Runs a consumer until it has processed and deleted `count` messages, and returns them.
async function consume(queueUrl, count, settings) {
  const consumer = Consumer.create({
    sqs,
    queueUrl,
    messageAttributeNames: ["*"],
    messageSystemAttributeNames: ["All"],
    handleMessage: async (message) => message,
    ...settings,
  });
  const processed = [];
  await new Promise((resolve, reject) => {
    consumer.on("error", reject);
    consumer.on("message_processed", (message) => {
      if (processed.push(message) === count) {
        consumer.stop();
        resolve();
      }
    });
    consumer.start();
  });
  return processed;
}

async function errorsAndPagination() {
  await assert.rejects(sqs.getQueueUrl({ QueueName: "missing" }), QueueDoesNotExist);
  const urls = [await createQueue("page-1"), await createQueue("page-2")];
  await assert.rejects(createQueue("page-1", { DelaySeconds: "1" }), QueueNameExists);
  const pages = [];
  for await (const page of paginateListQueues({ client: sqs, pageSize: 1 }, { QueueNamePrefix: "page-" })) {
    pages.push(page.QueueUrls);
  }
  assert.deepEqual(pages, [[urls[0]], [urls[1]]]);
}

async function attributesAndTraceHeader() {
  const QueueUrl = await createQueue("attributes");
  const trace = "Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1";
  const traced = new SQS(options);
  const addTraceHeader = (next) => (args) => {
    args.request.headers["x-amzn-trace-id"] = trace;
    return next(args);
  };
  traced.middlewareStack.add(addTraceHeader, { step: "build" });
  const MessageAttributes = {
    type: { DataType: "String", StringValue: "order" },
    icon: { DataType: "Binary.image/png", BinaryValue: new Uint8Array([0, 255]) },
  };
  await traced.sendMessage({ QueueUrl, MessageBody: "größe 🐈\r\n", MessageAttributes });
  const [message] = await consume(QueueUrl, 1);
  assert.equal(message.Body, "größe 🐈\r\n");
  assert.deepEqual(message.MessageAttributes, MessageAttributes);
  assert.equal(message.Attributes.AWSTraceHeader, trace);
  await assertEmpty(QueueUrl);
}

async function fifoBatches() {
  const QueueUrl = await createQueue("orders.fifo", { FifoQueue: "true", ContentBasedDeduplication: "true" });
  const bodies = ["1", "2", "3", "4", "5", "6", "7"];
  const Entries = [...bodies, "1"].map((MessageBody, index) => ({ Id: `m${index}`, MessageBody, MessageGroupId: "a" }));
  assert.equal((await sqs.sendMessageBatch({ QueueUrl, Entries })).Successful.length, 8);
  const messages = await consume(QueueUrl, bodies.length, {
    batchSize: 3,
    suppressFifoWarning: true,
    handleMessage: undefined,
    handleMessageBatch: async (batch) => batch,
  });
  assert.deepEqual(messages.map((message) => message.Body), bodies);
  await assertEmpty(QueueUrl);
}

async function failuresAndDeadLetters() {
  const dead = await createQueue("dead");
  const policy = { deadLetterTargetArn: (await queueAttributes(dead)).QueueArn, maxReceiveCount: 2 };
  const QueueUrl = await createQueue("failing", { RedrivePolicy: JSON.stringify(policy) });
  const sent = await sqs.sendMessage({ QueueUrl, MessageBody: "poison" });
  const counts = [];
  const failing = Consumer.create({
    sqs,
    queueUrl: QueueUrl,
    messageSystemAttributeNames: ["ApproximateReceiveCount"],
    terminateVisibilityTimeout: true,
    handleMessage: async (message) => {
      counts.push(message.Attributes.ApproximateReceiveCount);
      throw new Error("the handler failed");
    },
  });
  failing.start();
  const [letter] = await consume(dead, 1);
  failing.stop();
  assert.deepEqual(counts, ["1", "2"]);
  assert.equal(letter.MessageId, sent.MessageId);
  assert.equal(letter.Attributes.ApproximateReceiveCount, "3");
  assert.equal(letter.Attributes.DeadLetterQueueSourceArn, (await queueAttributes(QueueUrl)).QueueArn);
}

async function visibilityHeartbeat() {
  const QueueUrl = await createQueue("slow");
  await sqs.sendMessage({ QueueUrl, MessageBody: "slow" });
  const client = new SQS(options);
  const events = new EventTarget();
  const reportHeartbeat = (next, context) => async (args) => {
    const result = await next(args);
    if (context.commandName === "ChangeMessageVisibilityCommand") events.dispatchEvent(new Event("heartbeat"));
    return result;
  };
  client.middlewareStack.add(reportHeartbeat, { step: "initialize" });
  await consume(QueueUrl, 1, {
    sqs: client,
    visibilityTimeout: 60,
    heartbeatInterval: 1,
    handleMessage: async (message) => {
      await once(events, "heartbeat");
      return message;
    },
  });
  await assertEmpty(QueueUrl);
}

setTimeout(() => assert.fail("the checks did not finish within 60 seconds"), 60_000).unref();
for (const check of [errorsAndPagination, attributesAndTraceHeader, fifoBatches, failuresAndDeadLetters, visibilityHeartbeat]) {
  await check();
  console.log(`  ${check.name}: as expected`);
}
// Stopped consumers may still have a long poll open.
process.exit(0);
