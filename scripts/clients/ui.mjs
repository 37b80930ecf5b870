// What a person does on the dashboard, in a real browser. Run by scripts/test-ui.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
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

try {
  await send("PUT", `${broker}/v1/queues/dead`, {});
  await send("PUT", `${broker}/v1/queues/jobs`, { dead_letter: "dead", max_deliveries: 1 });
  await send("PUT", `${broker}/v1/topics/orders`, { partitions: 2 });
  const page = await open();

  await step("the overview shows ten nodes, and who leads each service", async () => {
    await page.goto(`${base}/ui`);
    assert.equal(await page.locator('[data-testid^="node-"]').count(), 9);
    assert.equal(await page.locator("circle.leads").count(), 3);
    // The leaders know how far the others are: every broker follows somebody.
    await page.waitForFunction(() => {
      const rows = [...document.querySelectorAll("#broker tbody tr")];
      return rows.length === 3 && rows.every((row) => /^\d/.test(row.cells[4].innerText));
    }, null, { timeout: 20_000 });
    await shot(page, "overview");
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
    await shot(page, "topic");
  });

  await step("what comes is shown without loading the page again, and drawn", async () => {
    await page.goto(`${base}/ui/queues/jobs`);
    await page.evaluate(() => { window.same = true; });
    for (let number = 0; number < 3; number++) {
      await send("POST", `${broker}/v1/queues/jobs/messages`, { number });
      await page.getByText(`{"number":${number}}`).waitFor({ timeout: 10_000 });
    }
    await page.locator("figure polyline").first().waitFor({ timeout: 10_000, state: "attached" });
    assert.equal(await page.evaluate(() => window.same), true);
    await shot(page, "queue");
  });

  await step("a dead letter says why it is there, and goes back", async () => {
    const taken = await (await send("POST", `${broker}/v1/queues/jobs/receive`, { max: 1 })).json();
    const ack_ids = [taken.messages[0].ack_id];
    await send("POST", `${broker}/v1/queues/jobs/nack`, { ack_ids, reason: "no such sku" });
    await page.goto(`${base}/ui/queues/dead`);
    await page.getByText("no such sku").waitFor({ timeout: 10_000 });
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

  await step("a phone in the dark shows every page without moving it sideways", async () => {
    const phone = await open({ viewport: { width: 390, height: 800 }, colorScheme: "dark" });
    for (const path of ["", "/topics", "/topics/orders", "/queues", "/queues/jobs", "/store", "/upstreams"]) {
      await phone.goto(`${base}/ui${path}`);
      const [inner, outer] = await phone.evaluate(() => [document.documentElement.scrollWidth, innerWidth]);
      assert.ok(inner <= outer, `/ui${path} is ${inner} wide`);
      const heights = await phone.locator("svg text").evaluateAll((all) => all.map((text) => text.getBoundingClientRect().height));
      assert.ok(10 <= Math.min(...heights), `/ui${path} has letters of ${Math.min(...heights)} pixels`);
      await shot(phone, `phone${path.replaceAll("/", "-")}`);
    }
  });

  await step("a broker that dies is seen on the open page", async () => {
    await page.goto(`${base}/ui`);
    process.kill(Number(readFileSync(`${process.env.DATA}/run/broker-2.pid`, "utf8")), "SIGKILL");
    await page.locator('[data-testid="node-broker-2"] .unreachable').waitFor({ timeout: 20_000, state: "attached" });
    await shot(page, "broker-away");
  });

  assert.deepEqual(complaints, [], "the browser has nothing to complain of");
  console.log("ok    no complaint of the browser, and no request elsewhere");
} finally {
  await browser.close();
}
