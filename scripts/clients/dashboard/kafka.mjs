// The pages of transactions, of groups with the consumer protocol and of Kafka's topic settings. Run by ui.mjs.
import assert from "node:assert/strict";
import { Kafka, Partitioners, logLevel } from "kafkajs";
import { base, broker, cluster, expectError, follow, hasRow, node, send, step, submit } from "./browser.mjs";
import { stayInGroup } from "./consumer_protocol.mjs";

const TRANSACTIONAL_ID = "pay/<img src=x> 100%\t?#é";
const SHOWN_ID = "pay/<img src=x> 100%\\t?#é";
const GROUP = "<b>ledger</b> & co";
export const GROUP_PAGE = `/consumer-groups/kafka?group=${encodeURIComponent(GROUP)}`;
const MAX_TRANSACTION_TIMEOUT_MS = 900_000;
const MAX_ATTEMPTS = 10;

export const kafkaClient = (clientId) =>
  new Kafka({
    clientId,
    brokers: [node("broker-1").addresses["kafka.listen"]],
    sasl: { mechanism: "plain", username: "app", password: cluster.tokens.app },
    connectionTimeout: 30_000,
    logLevel: logLevel.NOTHING,
  });

// Leaves a transaction open with a record and an offset. KafkaJS retries only briefly while a leader is being elected,
// so each further attempt starts a new producer, which aborts the transaction of the previous one.
async function openTransaction() {
  for (let attempt = 1; ; attempt++) {
    const producer = kafkaClient("payments").producer({
      transactionalId: TRANSACTIONAL_ID,
      transactionTimeout: MAX_TRANSACTION_TIMEOUT_MS,
      createPartitioner: Partitioners.DefaultPartitioner,
    });
    try {
      await producer.connect();
      const transaction = await producer.transaction();
      await transaction.send({ topic: "ledger", messages: [{ key: "account", value: "uncommitted" }] });
      await transaction.sendOffsets({ consumerGroupId: "<i>payments", topics: [{ topic: "ledger", partitions: [{ partition: 0, offset: "0" }] }] });
      return;
    } catch (error) {
      if (attempt === MAX_ATTEMPTS) throw error;
    } finally {
      await producer.disconnect();
    }
  }
}

export async function testKafkaPages(page) {
  const settings = {
    "compression.type": "zstd",
    "follower.replication.throttled.replicas": "",
    "leader.replication.throttled.replicas": Array.from({ length: 1024 }, (_, partition) => `${partition}:1`).join(),
    "min.compaction.lag.ms": "86400000",
  };
  await send("PUT", `${broker}/v1/topics/ledger`, { compact_by_key: true, settings });
  stayInGroup({ group: GROUP, memberId: "<u>member", clientId: "<s>reader", topic: "ledger" });
  await openTransaction();
  await send("POST", `${broker}/v1/topics/ledger/messages`, "held back", { "x-key": "account" });

  await step("a topic shows its Kafka settings, and no message from an open transaction onwards", async () => {
    await page.goto(`${base}/ui/topics/ledger`);
    const shown = await page.locator("#settings").innerText();
    assert.match(shown, /Compacted\s+yes[^]*compression\.type\s+zstd\s+follower\S+\s+empty\s+leader\S+\s+0:1,1:1,\S+…\s+min\.compaction\.lag\.ms\s+86400000/);
    await page.locator("#messages[hidden]").waitFor({ state: "attached" });
    await page.locator("#partitions dl div", { hasText: /Awaiting compaction\s*\d+ B/ }).waitFor();
  });

  await step("a group with the consumer protocol shows its member and its assignment as text", async () => {
    await follow(page, page.getByRole("link", { name: GROUP }));
    assert.equal(await page.locator("h1").innerText(), `Consumer group ${GROUP}`);
    await hasRow(page, "member", /<s>reader\s+127\.0\.0\.1\s+ledger:0\s+<u>member/);
    assert.match(await page.locator("#group").innerText(), /Protocol\s+consumer\s+Assignment strategy\s+uniform/);
  });

  await step("an open transaction shows its ID, its partitions and its groups as text", async () => {
    await page.goto(`${base}/ui/transactions?filter=LEDGER`);
    await hasRow(page, "transaction", /ongoing\s+\d+ \w+\s+15 min\s+ledger:0\s+<i>payments/);
    assert.equal(await page.locator('[data-testid="transaction"] td:first-child').innerText(), SHOWN_ID);
  });
}

async function abort(page, id) {
  await page.goto(`${base}/ui/transactions`);
  await page.getByLabel("Transactional ID").fill(id);
  await submit(page, "Abort");
}

export async function testAbort(page) {
  await step("the form aborts a transaction by its shown ID, which releases the later messages", async () => {
    await expectError(page, () => abort(page, "missing"), /does not exist/);
    await abort(page, SHOWN_ID);
    await page.getByText("Transaction aborted.").waitFor();
    await page.getByText("No matching open transactions.").waitFor();
    await page.goto(`${base}/ui/topics/ledger`);
    await hasRow(page, "message", /held back/);
    assert.doesNotMatch(await page.locator("#messages").innerText(), /uncommitted/);
  });
}
