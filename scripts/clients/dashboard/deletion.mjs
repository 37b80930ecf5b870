// Deletes one resource of each kind. Run by ui.mjs.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { base, bearer, broker, coordinator, expectError, follow, open, send, shot, step, submit } from "./browser.mjs";

const QUEUE = "old/<b>jobs</b>?#é";
const MAX_ATTEMPTS = 300;
const KEY = "old/<i>\\xff";

// Creates the resources, and returns for each its page, its name in the button, and its URL in the API.
async function createResources() {
  const queue = `/queues/${encodeURIComponent(QUEUE)}`;
  const resources = [];
  const create = async (page, label, url, body = {}) => {
    await send("PUT", url, body);
    // A capture or a subscription is deleted before its topic.
    resources.unshift({ page, label, url });
  };
  await create(queue, `queue ${QUEUE}`, `${broker}/v1${queue}`, { options: {} });
  await create(queue, `capture of queue ${QUEUE}`, `${broker}/v1${queue}/capture`, { subjects: ["old.jobs"] });
  await create("/topics/old", "topic old", `${broker}/v1/topics/old`, { retention: { seconds: 3600 } });
  await create("/topics/old", "capture of topic old", `${broker}/v1/topics/old/capture`, { subjects: ["old.events"] });
  await create("/topics/old/subscriptions/copy", "subscription copy of old", `${broker}/v1/topics/old/subscriptions/copy`);
  await create("/exchanges/old", "exchange old", `${broker}/v1/exchanges/old`, { type: "fanout" });
  await create("/topics", "storage limit old.", `${broker}/v1/storage-limits/old.`, { bytes: 1 << 30 });
  await create("/keys?prefix=old", `key ${KEY}`, `${coordinator}/v1/kv/old/%3Ci%3E%FF`);
  await create("/services?filter=old", "instance old-1 of old", `${coordinator}/v1/services/old/old-1`, { address: "127.0.0.1", port: Number(new URL(broker).port) });
  await create("/routes/legacy", "route legacy", `${base}/v1/routes/legacy`, { match: { host: "legacy.example" }, redirect: { host: "new.example" } });
  await create("/methods", "method legacy", `${base}/v1/methods/legacy`, { service: "broker", path: "/v1/topics", http_method: "GET" });
  await send("POST", `${broker}/v1/consumer-groups/old%2Feu/reset`, { topic: "old", to: "earliest" });
  resources.unshift({ page: "/consumer-groups/kafka?group=old/eu", label: "consumer group old/eu", url: `${broker}/v1/consumer-groups/old%2Feu` });
  const { id } = await send("POST", `${coordinator}/v1/leases`, { ttl_seconds: 3600 });
  resources.unshift({ page: "/leases", label: `lease ${id}`, url: `${coordinator}/v1/leases/${id}` });
  await send("POST", `${broker}/v1${queue}/messages`, "last");
  return resources;
}

const button = (page, label) => page.getByRole("link", { name: `Delete ${label}`, exact: true });

// Another node than that of `url` may have made the change, so the status can follow a little later.
async function expectStatus(url, expected) {
  for (let attempt = 1; ; attempt++) {
    const { status } = await fetch(url, { headers: bearer("admin") });
    if (status === expected) return;
    assert.ok(attempt < MAX_ATTEMPTS, `${url} responds with ${status} instead of ${expected}`);
    await sleep(200);
  }
}

export async function testDeletion(page) {
  const resources = await createResources();

  await step("the roles read and observe see no delete button, and are rejected", async () => {
    for (const token of ["reader", "screen"]) {
      const viewer = await open({}, token);
      for (const path of new Set([...resources.map((resource) => resource.page), "/store"])) {
        await viewer.goto(`${base}/ui${path}`);
        assert.equal(await viewer.locator('main :is(a.delete, form[method="post"])').count(), 0, `${token} on ${path}`);
      }
      await expectError(viewer, () => viewer.goto(`${base}/ui/delete?kind=topic&name=old`), /lacks the role `admin`/);
      await viewer.context().close();
    }
  });

  await step("the confirmation names the queue and its messages, and Cancel keeps it", async () => {
    const queue = resources.at(-1);
    await page.goto(`${base}/ui${queue.page}`);
    await follow(page, button(page, queue.label));
    assert.match(await page.locator("main").innerText(), /^Delete queue old\/<b>jobs<\/b>\?#é\?\s+It has 1 message\./);
    await shot(page, "delete-queue");
    await follow(page, page.getByRole("link", { name: "Cancel" }));
    assert.equal(await page.locator("h1").innerText(), `Queue ${QUEUE}`);
  });

  await step("a queue that is in use and a built-in exchange are not deleted", async () => {
    await page.goto(`${base}/ui/queues/dead`);
    await follow(page, button(page, "queue dead"));
    await expectError(page, () => submit(page, "Delete"), /jobs/);
    await page.goto(`${base}/ui/exchanges/amq.topic`);
    assert.equal(await page.locator("a.delete").count(), 0);
  });

  await step("a resource of each kind is deleted", async () => {
    for (const { page: path, label, url } of resources) {
      await expectStatus(url, 200);
      await page.goto(`${base}/ui${path}`);
      await follow(page, button(page, label));
      await submit(page, "Delete");
      await page.getByText("Deleted.", { exact: true }).waitFor();
      await expectStatus(url, 404);
    }
  });
}
