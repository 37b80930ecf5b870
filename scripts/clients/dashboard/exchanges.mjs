// The pages of exchanges, and the options, bindings and consumers of a queue. Run by ui.mjs.
import assert from "node:assert/strict";
import { base, broker, cluster, hasCount, send, shot, step } from "./browser.mjs";

const EXCHANGE = "Shop:<img src=x>/100%";
const QUEUE = "w1@host/<b>celery</b>?#é";
export const EXCHANGE_PAGE = `/exchanges/${encodeURIComponent(EXCHANGE)}`;
export const QUEUE_PAGE = `/queues/${encodeURIComponent(QUEUE)}`;

export async function testExchanges(page) {
  await step("a queue with any name is created", async () => {
    await page.goto(`${base}/ui/queues`);
    await page.getByLabel("New queue").fill(QUEUE);
    await page.getByRole("button", { name: "Create" }).click();
    await page.getByRole("heading", { name: `Queue ${QUEUE}` }).waitFor();
  });
  const options = { length_limit: { messages: 5 }, dead_letter_exchange: { exchange: "amq.fanout" } };
  await send("PUT", `${broker}/v1${QUEUE_PAGE}`, { options });

  await step("an exchange is created and bound, and routes a message", async () => {
    await page.goto(`${base}/ui/exchanges`);
    await page.getByLabel("New exchange").fill(EXCHANGE);
    await page.locator('select[name="type"]').selectOption("topic");
    await page.getByRole("button", { name: "Create" }).click();
    await page.getByRole("heading", { name: `Exchange ${EXCHANGE}` }).waitFor();
    for (const key of ["order.#", "refund.*"]) {
      await page.locator('input[name="destination"]').fill(QUEUE);
      await page.getByLabel("Binding key").fill(key);
      await page.getByRole("button", { name: "Bind", exact: true }).click();
      await page.getByTestId("binding").filter({ hasText: key }).waitFor();
    }
    await page.getByTestId("binding").filter({ hasText: "refund.*" }).getByRole("button").click();
    await page.getByText("Binding deleted.").waitFor();
    await hasCount(page, '[data-testid="binding"]', 1);
    await page.locator('textarea[name="data"]').fill('{"order": 7}');
    await page.getByLabel("Routing key").fill("order.eu.paid");
    await page.getByRole("button", { name: "Publish" }).click();
    await page.getByText("Message stored in 1 destination.").waitFor();
    await shot(page, "exchange");
  });

  await step("a queue shows its options, its binding and a consumer that streams through the gateway", async () => {
    const headers = { authorization: `Bearer ${cluster.tokens.app}`, accept: "text/event-stream" };
    const stream = await fetch(`${broker}/v1${QUEUE_PAGE}/stream?prefetch=1&name=%3Ci%3Eworker`, { headers });
    assert.equal(stream.status, 200);
    await page.getByRole("link", { name: QUEUE }).click();
    await page.getByTestId("queue-consumer").filter({ hasText: /<i>worker[^]*at prefetch limit/ }).waitFor();
    assert.match(await page.locator("#settings").innerText(), /Max length \(messages\)\s+5[^]*amq\.fanout/);
    assert.ok((await page.getByTestId("binding").innerText()).includes(EXCHANGE));
    await shot(page, "queue-routing");
    await stream.body.cancel();
    await hasCount(page, '[data-testid="queue-consumer"]', 0);
  });
}
