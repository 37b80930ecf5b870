// Decoded messages of AMQP, Kafka and SQS clients, the order of lists, and hidden sections. Run by ui.mjs.
import assert from "node:assert/strict";
import amqp from "amqplib";
import { Partitioners } from "kafkajs";
import { base, broker, cluster, follow, hasRow, node, send, step } from "./browser.mjs";
import { kafkaClient } from "./kafka.mjs";

export const DEAD_LETTER_PAGE = "/queues/shop.dead";
const ORDERS = 3;

// Publishes orders whose worker rejects them. Its two consumers stay connected.
async function rejectOrders() {
  const connection = await amqp.connect(`amqp://app:${cluster.tokens.admin}@${node("broker-1").addresses["amqp.listen"]}`);
  // The last steps kill brokers.
  connection.on("error", () => {});
  const channel = (await connection.createConfirmChannel()).on("error", () => {});
  await channel.assertExchange("shop", "topic");
  await channel.assertExchange("shop.dlx", "fanout");
  await channel.assertQueue("shop.dead");
  await channel.bindQueue("shop.dead", "shop.dlx", "");
  await channel.assertQueue("shop.orders", { deadLetterExchange: "shop.dlx" });
  await channel.bindQueue("shop.orders", "shop", "order.*");
  for (let number = 1; number <= ORDERS; number++) {
    const headers = { attempt: number, customer: { name: "<img src=x>", vip: true } };
    const properties = { contentType: "application/json", persistent: true, messageId: `order-${number}`, appId: "checkout", timestamp: 86_400, headers };
    channel.publish("shop", "order.paid", Buffer.from(JSON.stringify({ order: number, total: 19.99 })), properties);
  }
  await channel.waitForConfirms();
  for (const _ of [1, 2]) await channel.consume("shop.orders", (message) => message && channel.reject(message, false));
}

// Waits until the list in a section starts with these names.
const startsWith = (page, section, names) =>
  page.waitForFunction(
    ([id, expected]) => expected.every((name, row) => document.querySelectorAll(`#${id} td:first-child`)[row]?.innerText === name),
    [section, names],
  );

export async function testMessages(page) {
  await rejectOrders();

  await step("an AMQP dead letter shows its properties, its headers and x-death as text", async () => {
    await page.goto(`${base}/ui${DEAD_LETTER_PAGE}`);
    for (let number = 1; number <= ORDERS; number++) await hasRow(page, "message", new RegExp(`message-id=order-${number}`));
    const row = page.getByTestId("message").filter({ hasText: "message-id=order-1" });
    assert.match(await row.innerText(), /attempt=1 customer={name: "<img src=x>", vip: true}/);
    assert.match(await row.innerText(), /delivery-mode=persistent[^]*timestamp=1970-01-02T00:00:00Z/);
    assert.match(await row.locator(".reasons").innerText(), /^rejected in shop\.orders, published to shop with key order\.paid \d{4}-/);
    await row.getByText("x-death", { exact: true }).click();
    await row.getByText("x-first-death-queue=shop.orders").waitFor();
    assert.doesNotMatch(await page.content(), /quartet\.amqp/);
  });

  await step("Kafka's binary headers and SQS's attributes are decoded, and a malformed attribute is shown as it is", async () => {
    await send("PUT", `${broker}/v1/topics/clicks`, { retention: { seconds: 3600 } });
    const producer = kafkaClient("web").producer({ createPartitioner: Partitioners.DefaultPartitioner });
    await producer.connect();
    await producer.send({ topic: "clicks", messages: [{ key: "visitor-7", value: null, headers: { schema: Buffer.from([0, 0xff]), source: "web" } }] });
    await producer.disconnect();
    await send("POST", `${broker}/v1/topics/clicks/messages`, "forged", { "x-attr-quartet.amqp": "<b>junk" });
    await page.goto(`${base}/ui/topics/clicks`);
    await hasRow(page, "message", /visitor-7\s+null\s+schema=\\x00\\xff source=web/);
    await hasRow(page, "message", /quartet\.amqp=<b>junk/);

    await send("PUT", `${broker}/v1/queues/thumbnails`, {});
    const MessageAttributes = { width: { DataType: "Number", StringValue: "640" }, magic: { DataType: "Binary", BinaryValue: "iVBORw==" } };
    const headers = { "content-type": "application/x-amz-json-1.0", "x-amz-target": "AmazonSQS.SendMessage" };
    await send("POST", `${broker}/`, { QueueUrl: `${broker}/000000000000/thumbnails`, MessageBody: "cat.png", MessageAttributes }, headers);
    await page.goto(`${base}/ui/queues/thumbnails`);
    await hasRow(page, "message", /cat\.png\s+magic=\\x89PNG width=640/);
  });

  await step("messages start on the first screen, above the Raft details", async () => {
    for (const [path, raft] of [["/topics/events", "#partitions"], [DEAD_LETTER_PAGE, "#replication"]]) {
      await page.goto(`${base}/ui${path}`);
      const [message, details] = await page.evaluate(
        (selectors) => selectors.map((selector) => document.querySelector(selector).getBoundingClientRect().top),
        ['[data-testid="message"]', raft],
      );
      assert.ok(message < page.viewportSize().height && message < details, `${path}: ${message} px and ${details} px`);
    }
    assert.match(await page.locator("#replication").innerText(), /Replicas\s+3 \(broker-\d, broker-\d, broker-\d\)/);
  });

  await step("an empty section is hidden, and appears when it has content", async () => {
    await send("PUT", `${broker}/v1/queues/quiet`, {});
    await page.goto(`${base}/ui/queues/quiet`);
    for (const id of ["waiting", "consumers", "prefetch", "bindings", "capture"]) await page.locator(`#${id}[hidden]`).waitFor({ state: "attached" });
    await send("POST", `${broker}/v1/queues/quiet/messages`, "first");
    await page.getByRole("heading", { name: "Messages in delivery order" }).waitFor();
    await send("POST", `${broker}/v1/queues/quiet/purge`, {});
    await page.locator("#waiting").waitFor({ state: "hidden" });
  });

  await step("queues are sorted by depth or by another column, with their AMQP and polling consumers", async () => {
    await page.goto(`${base}/ui/queues`);
    await hasRow(page, "queue-shop.orders", /^shop\.orders\s+0\s+2\s/);
    await hasRow(page, "queue-mail", /^mail\s+0\s+2\s/);
    const depths = (await page.locator("#queues td:nth-child(2)").allInnerTexts()).map(Number);
    assert.deepEqual(depths, depths.toSorted((a, b) => b - a));
    assert.equal(depths[0], ORDERS);
    await follow(page, page.locator("thead").getByRole("link", { name: "Consumers" }));
    await startsWith(page, "queues", ["mail", "shop.orders"]);
    await follow(page, page.locator("thead").getByRole("link", { name: "Queue" }));
    await startsWith(page, "queues", ["dead", "jobs", "mail"]);
    await page.goto(`${base}/ui/topics`);
    await startsWith(page, "topics", ["events", "clicks"]);
    await page.goto(`${base}/ui/consumer-groups`);
    await hasRow(page, "group", /^live\s[^]*subscription\s+events\s+1$/);
  });
}
