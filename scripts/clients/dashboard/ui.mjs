// Tests the dashboard in a real browser, as an operator uses it. Run by scripts/test-ui.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import Redis from "ioredis";
import {
  base, broker, browser, checkPages, cluster, complaints, hasCount, hasRow, layoutFaults, node, open, park, send, shot, signal,
  step,
} from "./browser.mjs";
import { testConsumers } from "./consumers.mjs";
import { testDeletion } from "./deletion.mjs";
import { EXCHANGE_PAGE, QUEUE_PAGE, testExchanges } from "./exchanges.mjs";
import { GROUP_PAGE, testAbort, testKafkaPages } from "./kafka.mjs";
import { testKeys } from "./keys.mjs";
import { testLiveSubjects } from "./live.mjs";
import { DEAD_LETTER_PAGE, testMessages } from "./messages.mjs";

const isDown = (page, name) => page.locator(`[data-testid="node-${name}"] .unreachable`).waitFor({ state: "attached" });
const PAGES = [
  "", "/connections", "/consumers", "/rate-limits",
  "/topics", "/topics/events", "/topics/events/messages?key=order:1", "/topics/events/subscriptions/live",
  "/queues", "/queues/jobs", "/consumer-groups", "/consumer-groups/kafka?group=billing/eu", "/transactions",
  "/topics/ledger", GROUP_PAGE, "/exchanges", EXCHANGE_PAGE, QUEUE_PAGE, "/live",
  DEAD_LETTER_PAGE, "/queues/shop.orders", "/topics/clicks", "/delete?kind=topic&name=events",
  "/store", "/store/key?key=session:1", "/store/key?key=scores",
  "/keys", "/leases", "/locks", "/services", "/routes", "/routes/shop", "/methods", "/upstreams",
];

async function connectToPrimary() {
  for (const name of ["replica-1", "replica-2", "replica-3"]) {
    if ((await send("GET", `${node(name).url}/v1/replication`)).role !== "primary") continue;
    const options = { password: cluster.tokens.app, connectionName: "session-cache" };
    // The last steps kill nodes.
    return new Redis(`redis://${node(name).addresses["redis.listen"]}`, options).on("error", () => {});
  }
  throw new Error("the replicas have no primary");
}

try {
  await send("PUT", `${broker}/v1/queues/dead`, {});
  await send("PUT", `${broker}/v1/queues/jobs`, { dead_letter: "dead", max_deliveries: 1 });
  await send("PUT", `${broker}/v1/topics/orders`, { partitions: 2, retention: { seconds: 3600 } });
  const coordinator = `${base}/coordinator/v1`;
  await send("PUT", `${base}/v1/routes/shop`, {
    match: { path_prefix: "/shop", headers: { "x-key": "hunter2" } }, endpoints: [broker], policy: { retries: 1 },
    rewrite: { path_prefix: "/<img/src=x>", request_headers: { set: { authorization: "hunter2" } } },
  });
  await send("PUT", `${base}/v1/routes/old`, { match: { host: "old.example" }, redirect: { host: "new.example" } });
  await send("PUT", `${base}/v1/methods/queue`, { service: "broker", path: "/v1/queues/{name}", http_method: "GET" });
  await send("POST", `${coordinator}/locks/${encodeURIComponent("jobs/<nightly>")}`, { owner: "worker-1", ttl_seconds: 600 });
  for (const key of ["db/password", "bin/%FF%00", `long/${"k".repeat(4000)}`, "<img%20src=x>"]) {
    await send("PUT", `${coordinator}/kv/${key}`, key === "db/password" ? "hunter2" : "<script>alert(1)</script>");
  }
  const page = await open();

  await step("the overview is healthy, and shows ten nodes and three leaders", async () => {
    await page.goto(`${base}/ui`);
    await hasCount(page, '[data-testid^="node-"]', 10);
    await page.getByTestId("verdict").getByText("Healthy", { exact: true }).waitFor();
    await hasCount(page, "circle.leads", 3);
    // The leaders know how far the others are: every broker follows somebody.
    await page.waitForFunction(() => {
      const rows = [...document.querySelectorAll("#broker tbody tr")];
      return rows.length === 3 && rows.every((row) => /^\d/.test(row.cells[4].innerText));
    });
  });

  await step("a message is published with the keyboard alone", async () => {
    await page.goto(`${base}/ui/topics/orders`);
    // Somebody leads each partition, in a term.
    await page.waitForFunction(() => /^[1-9]/.test(document.querySelector("#partitions td:nth-child(3)").innerText));
    await page.locator('textarea[name="data"]').focus();
    await page.keyboard.type('{"sku": "A-7"}');
    for (const _ of ["type", "key", "button"]) await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await page.getByText("Message stored.").waitFor();
    assert.match(await page.getByTestId("message").first().innerText(), /A-7/);
    assert.match(await page.locator("#statistics").innerText(), /Oldest\s+\d+ (ms|s|min)/);
  });

  await step("what comes is shown without loading the page again, and drawn", async () => {
    await page.goto(`${base}/ui/queues/jobs`);
    await page.evaluate(() => { window.same = true; });
    for (let number = 0; number < 3; number++) {
      await send("POST", `${broker}/v1/queues/jobs/messages`, { number });
      await page.getByText(`{"number":${number}}`).waitFor();
    }
    await page.locator("figure polyline").first().waitFor({ state: "attached" });
    assert.equal(await page.evaluate(() => window.same), true);
    await shot(page, "queue");
  });

  await step("a dead letter says why it is there, and goes back", async () => {
    const taken = await send("POST", `${broker}/v1/queues/jobs/receive`, { max: 1 });
    const ack_ids = [taken.messages[0].ack_id];
    await send("POST", `${broker}/v1/queues/jobs/nack`, { ack_ids, reason: "no such sku" });
    await page.goto(`${base}/ui/queues/dead`);
    await page.getByText("no such sku").waitFor();
    await shot(page, "dead-letters");
    await page.getByRole("button", { name: /Redrive dead letters/ }).click();
    await page.getByText("Messages redriven: 1.").waitFor();
  });

  await testKeys(page, await connectToPrimary());
  await testConsumers(page);
  await testKafkaPages(page);
  await testExchanges(page);
  await testLiveSubjects(page);
  await testMessages(page);
  await testDeletion(page);

  await step("keys, locks and routes are shown as text, without secrets", async () => {
    for (const [path, expected] of [["keys", /<img src=x>[^]*bin\/\\xff/], ["locks", /jobs\/<nightly>\s+worker-1/], ["routes", /shop[^]*1 of 1 up/]]) {
      await page.goto(`${base}/ui/${path}`);
      assert.match(await page.locator("main").innerText(), expected);
      assert.doesNotMatch(await page.content(), /hunter2/);
    }
  });

  await step("a queue shows its settings, and a route its details as text", async () => {
    await page.goto(`${base}/ui/queues/jobs`);
    assert.match(await page.locator("#settings").innerText(), /Dead-letter queue\s+dead\s+Ack deadline\s+30 s\s+Max deliveries\s+1\s/);
    await page.goto(`${base}/ui/routes`);
    await page.getByRole("link", { name: "shop" }).click();
    assert.match(await page.locator("#definition").innerText(), /policy\.retries\s+1\s+[^]*rewrite\.path_prefix\s+\/<img\/src=x>/);
    assert.match(await page.locator("#endpoints").innerText(), /reachable/);
    assert.doesNotMatch(await page.content(), /hunter2/);
  });

  const phone = await open({ viewport: { width: 390, height: 800 }, colorScheme: "dark" });
  await park(phone);

  await step("every page fits a desktop and a phone, and no line crosses a label", async () => {
    await checkPages(page, PAGES, "desktop");
    await park(page);
    await checkPages(phone, PAGES, "phone");
    await park(phone);
  });

  await testAbort(page);

  await step("the layout check detects a line through a label", async () => {
    await page.goto(`${base}/ui`);
    await page.locator(".map g line").first().evaluate((line) => Object.entries({ x2: 200, y2: 40 }).forEach((pair) => line.setAttribute(...pair)));
    assert.match((await page.evaluate(layoutFaults)).join(), /a line crosses "gateway-1"/);
  });

  await step("while the broker's leader is paused, the lists name it and show the other nodes", async () => {
    const { leader } = await send("GET", `${broker}/v1/cluster`);
    await page.goto(`${base}/ui/connections?protocol=redis`);
    signal(leader, "SIGSTOP");
    try {
      await page.getByText(`The list omits ${leader}`).waitFor();
      await hasRow(page, "connection", /session-cache/);
      await shot(page, "paused-connections");
      await page.goto(`${base}/ui`);
      await isDown(page, leader);
      await hasRow(page, "group", /audit\s+2\d\s/);
      await hasRow(page, "group", /archive\s+61\s/);
      await shot(page, "paused-overview");
    } finally {
      signal(leader, "SIGCONT");
    }
  });

  await step("killed and hung nodes turn the open page unhealthy", async () => {
    signal("broker-2", "SIGKILL");
    signal("coordinator-3", "SIGKILL");
    signal("replica-3", "SIGSTOP");
    try {
      for (const name of ["broker-2", "coordinator-3", "replica-3"]) await isDown(page, name);
    } finally {
      signal("replica-3", "SIGKILL");
    }
    assert.equal(await page.getByTestId("verdict").innerText(), "Unhealthy");
    // The map shows the gateway's own probes. This finding needs the report of another broker, which can come later.
    await page.locator("#health").getByText("broker-2 is down").waitFor();
    await checkPages(page, ["/upstreams", "/services", ""], "failure");
  });

  await step("the map stays legible with many nodes and long names", async () => {
    for (let number = 1; number <= 24; number++) {
      const url = `${coordinator}/services/gateway/${"long-name-".repeat(number % 6)}${number}`;
      const dead = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1").unref();
      await once(dead, "listening");
      await send("PUT", url, { address: "127.0.0.1", port: dead.address().port });
    }
    await isDown(page, "24");
    await checkPages(phone, [""], "crowded-phone");
    await park(phone);
    await page.setViewportSize({ width: 1030, height: 720 });
    await checkPages(page, [""], "crowded");
  });

  assert.deepEqual(complaints, [], "the browser has nothing to complain of");
  console.log("ok    no complaint of the browser, and no request elsewhere");

  await step("a failed refresh marks the page as stale", async () => {
    signal("gateway-1", "SIGKILL");
    await page.getByText("Refresh failed").waitFor();
    assert.equal(await page.locator(".verdict").innerText(), "Health unknown");
    await shot(page, "stale");
  });
} finally {
  await browser.close();
}
// The consumers never stop by themselves.
process.exit(0);
