// What a person does on the dashboard, in a real browser. Run by scripts/test-ui.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:net";
import { chromium } from "playwright-core";

const port = (standard) => standard + Number(process.env.OFFSET);
const base = `http://127.0.0.1:${port(8080)}`;
const broker = `http://127.0.0.1:${port(7070)}`;
const json = { "content-type": "application/json" };
const send = (method, url, body) => fetch(url, { method, headers: json, body: JSON.stringify(body) });

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"],
});
const complaints = [];

// A page whose every complaint counts: of scripts, of the policy, of requests that leave.
async function open(options = {}) {
  const context = await browser.newContext(options);
  // Only ends a wait that would never succeed, so it leaves room for a stalled machine.
  context.setDefaultTimeout(120_000);
  const page = await context.newPage();
  page.on("console", (message) => ["error", "warning"].includes(message.type()) && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("request", (request) => request.url().startsWith(base) || complaints.push(`asks ${request.url()}`));
  return page;
}

async function step(name, work) {
  try {
    await work();
    console.log(`ok    ${name}`);
  } catch (error) {
    console.log(`FAILS ${name}`);
    throw error;
  }
}

const shot = (page, name) => page.screenshot({ path: `${process.env.PICTURES}/${name}.png`, fullPage: true });
const signal = (node, name) => process.kill(Number(readFileSync(`${process.env.DATA}/run/${node}.pid`, "utf8")), name);
const isDown = (page, node) => page.locator(`[data-testid="node-${node}"] .unreachable`).waitFor({ state: "attached" });
const hasCount = (page, ...expected) => page.waitForFunction(([selector, count]) => document.querySelectorAll(selector).length === count, expected);
const PAGES = ["", "/topics", "/topics/orders", "/queues", "/queues/jobs", "/store", "/keys", "/leases", "/locks", "/routes", "/routes/shop", "/methods", "/services", "/upstreams"];

// Runs in the browser. Lists the SVG labels that a line crosses, that overlap, or that are cut off.
function layoutFaults() {
  const faults = [];
  for (const svg of document.querySelectorAll("main svg")) {
    const labels = Array.from(svg.querySelectorAll("text"), (text) => ({ text: text.textContent.trim(), box: text.getBoundingClientRect() }));
    for (const line of svg.querySelectorAll("line, polyline, circle")) {
      const matrix = line.getScreenCTM();
      for (let along = 0, length = line.getTotalLength(); along <= length; along += 2) {
        const { x, y } = line.getPointAtLength(along).matrixTransform(matrix);
        const crossed = labels.find(({ box }) => x > box.left && x < box.right && y > box.top && y < box.bottom);
        if (crossed) faults.push(`a ${line.tagName} crosses "${crossed.text}"`);
      }
    }
    const frame = svg.getBoundingClientRect();
    labels.forEach(({ text, box }, index) => {
      if (box.height < 10) faults.push(`"${text}" is ${box.height} px high`);
      if (box.left < frame.left - 1 || box.right > frame.right + 1 || box.bottom > frame.bottom + 1) faults.push(`"${text}" is cut off`);
      const overlaps = (other) => other.box.left < box.right && box.left < other.box.right && other.box.top < box.bottom && box.top < other.box.bottom;
      if (labels.slice(index + 1).some(overlaps)) faults.push(`"${text}" overlaps another label`);
    });
  }
  if (document.documentElement.scrollWidth > innerWidth) faults.push("the page scrolls sideways");
  return [...new Set(faults)];
}

async function checkPages(page, paths, prefix) {
  for (const path of paths) {
    await page.goto(`${base}/ui${path}`);
    assert.deepEqual(await page.evaluate(layoutFaults), [], `/ui${path}`);
    await shot(page, `${prefix}${path.replaceAll("/", "-")}`);
  }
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
  const phone = await open({ viewport: { width: 390, height: 800 }, colorScheme: "dark" });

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
    await page.waitForFunction(() => /^[1-9]/.test(document.querySelector("tbody td:nth-child(3)").innerText));
    await page.locator('textarea[name="data"]').focus();
    await page.keyboard.type('{"sku": "A-7"}');
    for (const _ of ["type", "key", "button"]) await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await page.getByText("Message stored.").waitFor();
    assert.match(await page.getByTestId("message").first().innerText(), /A-7/);
    assert.match(await page.locator("#partitions dl").innerText(), /Oldest\s+\d+ (ms|s|min)/);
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
    const taken = await (await send("POST", `${broker}/v1/queues/jobs/receive`, { max: 1 })).json();
    const ack_ids = [taken.messages[0].ack_id];
    await send("POST", `${broker}/v1/queues/jobs/nack`, { ack_ids, reason: "no such sku" });
    await page.goto(`${base}/ui/queues/dead`);
    await page.getByText("no such sku").waitFor();
    await shot(page, "dead-letters");
    await page.getByRole("button", { name: /Redrive dead letters/ }).click();
    await page.getByText("Messages redriven: 1.").waitFor();
  });

  await step("without scripts all of it can be read, and forms work", async () => {
    const plain = await open({ javaScriptEnabled: false });
    await plain.goto(`${base}/ui/store`);
    await plain.locator('input[name="key"]').fill("color");
    await plain.locator('textarea[name="data"]').fill("blue");
    await plain.getByRole("button", { name: "Save" }).click();
    assert.match(await plain.getByTestId("key").first().innerText(), /color[^]*blue/);
  });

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

  await step("every page fits a desktop and a phone, and no line crosses a label", async () => {
    await checkPages(page, PAGES, "desktop");
    await checkPages(phone, PAGES, "phone");
    await phone.goto("about:blank");
  });

  await step("the layout check detects a line through a label", async () => {
    await page.goto(`${base}/ui`);
    await page.locator(".map g line").first().evaluate((line) => Object.entries({ x2: 200, y2: 40 }).forEach((pair) => line.setAttribute(...pair)));
    assert.match((await page.evaluate(layoutFaults)).join(), /a line crosses "gateway-1"/);
  });

  await step("killed and hung nodes turn the open page unhealthy", async () => {
    signal("broker-2", "SIGKILL");
    signal("coordinator-3", "SIGKILL");
    signal("replica-3", "SIGSTOP");
    try {
      for (const node of ["broker-2", "coordinator-3", "replica-3"]) await isDown(page, node);
    } finally {
      signal("replica-3", "SIGKILL");
    }
    assert.equal(await page.getByTestId("verdict").innerText(), "Unhealthy");
    assert.match(await page.locator("#health").innerText(), /broker-2 is down/);
    await checkPages(page, ["/upstreams", "/services", ""], "failure");
  });

  await step("the map stays legible with many nodes and long names", async () => {
    for (let number = 1; number <= 24; number++) {
      const url = `${coordinator}/services/gateway/${"long-name-".repeat(number % 6)}${number}`;
      const dead = createServer((socket) => socket.destroy()).listen(0, "127.0.0.1").unref();
      await once(dead, "listening");
      // The coordinator may be electing a leader.
      while (!(await send("PUT", url, { address: "127.0.0.1", port: dead.address().port })).ok);
    }
    await isDown(page, "24");
    await checkPages(phone, [""], "crowded-phone");
    await phone.goto("about:blank");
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
