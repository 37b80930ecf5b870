// The pages of keys, against keys that a real Redis client has written. Run by ui.mjs.
import assert from "node:assert/strict";
import { base, coordinator, expectError, follow, hasRow, open, send, step, submit } from "./browser.mjs";

// Each key with the text that the dashboard must show for it.
const KEYS = [
  ["session:1", "session:1"],
  ["100%25 a/b?c#d+e&f", "100%25 a/b?c#d+e&f"],
  ["..", ".."],
  ["a/../ключ  <i>", "a/../ключ  <i>"],
  ["App\\Models\\new", "App\\Models\\\\new"],
  [" line\r\nbreak\0 ", "\\x20line\\r\\nbreak\\x00\\x20"],
  [Buffer.from([0x62, 0xff, 0xc3]), "b\\xff\\xc3"],
];

async function save(page, key, value) {
  await page.getByLabel("Key", { exact: true }).fill(key);
  await page.locator('textarea[name="data"]').fill(value);
  await submit(page, "Save");
}

export async function testKeys(page, redis) {
  await step("every key is shown as typed, and saving under that name keeps the key and its TTL", async () => {
    for (const [key] of KEYS) await redis.set(key, "old", "EX", 7200);
    await page.goto(`${base}/ui/store`);
    await hasRow(page, "key", /b\\xff\\xc3\s+old\s+string\s+3 B\s+(2 h|1 h 5\d min)/);
    const shown = await page.locator("td.key").allInnerTexts();
    assert.deepEqual(shown.map((text) => text.trim()).toSorted(), KEYS.map(([, text]) => text).toSorted());
    for (const [key, text] of KEYS) {
      await save(page, text, "new\nvalue");
      assert.equal(await redis.get(key), "new\nvalue", text);
      assert.ok((await redis.ttl(key)) > 0, text);
    }
    assert.equal(await redis.dbsize(), KEYS.length);
  });

  await step("the link, the filter and the forms of a key address that key", async () => {
    for (const [key, text] of KEYS.slice(1)) {
      await page.getByLabel("Key prefix").fill(text);
      await submit(page, "Filter");
      await follow(page, page.locator("td.key a"));
      await page.locator('textarea[name="data"]').fill("\nedited");
      await submit(page, "Save");
      assert.equal(await page.locator('textarea[name="data"]').inputValue(), "\nedited");
      await submit(page, "Remove TTL");
      assert.deepEqual([await redis.get(key), await redis.ttl(key)], ["\nedited", -1], text);
      await page.getByLabel("Confirm deletion").check();
      await submit(page, "Delete");
      assert.equal(await redis.exists(key), 0, text);
    }
  });

  await step("an edit of a key that has changed meanwhile is rejected", async () => {
    await page.goto(`${base}/ui/store/key?key=session:1`);
    await redis.set("session:1", "ada", "KEEPTTL");
    await expectError(page, () => submit(page, "Save"), /has changed/);
    assert.equal(await redis.get("session:1"), "ada");
  });

  await step("collections are tables, and the form replaces one only on request", async () => {
    await redis.hset("user:1", "name", "Ada", "<b>", "<script>alert(1)</script>");
    await redis.rpush("recent", ...Array.from({ length: 120 }, (_, index) => `item-${index}`));
    await redis.sadd("tags", "red");
    await redis.zadd("scores", 1.5, "ada", 7, "grace");
    await redis.hset("scratch", "a", "b");
    await page.goto(`${base}/ui/store`);
    for (const row of [/name\s+Ada/, /<b>\s+<script>/, /0\s+item-0/, /red/, /grace\s+7/]) await hasRow(page, "element", row);
    await follow(page, page.getByRole("link", { name: "All 120 elements" }));
    await follow(page, page.getByRole("link", { name: "Next page" }));
    await hasRow(page, "element", /50\s+item-50/);
    await page.goto(`${base}/ui/store`);
    await expectError(page, () => save(page, "scratch", "text"), /is a hash of 1 field/);
    assert.equal(await redis.type("scratch"), "hash");
    await page.goto(`${base}/ui/store`);
    await page.getByLabel("Overwrite").check();
    await save(page, "scratch", "text");
    assert.equal(await redis.get("scratch"), "text");
  });

  await step("a large collection and a stream have pages, and the form does not replace them", async () => {
    await redis.rpush("backlog", ...Array.from({ length: 1200 }, (_, index) => `job-${index}-${"x".repeat(1000)}`));
    for (let id = 1; id <= 60; id++) await redis.xadd("orders", `${id}-0`, "<b>", `order ${id}`);
    await redis.xgroup("CREATE", "orders", "<i>billing", "0");
    await redis.xreadgroup("GROUP", "<i>billing", "ada", "COUNT", 7, "STREAMS", "orders", ">");
    await page.goto(`${base}/ui/store`);
    await hasRow(page, "key", /orders[^]*1-0\s+<b>: order 1[^]*stream\s+60 entries/);
    await follow(page, page.getByRole("link", { name: /All 1\s200 elements/ }));
    assert.equal(await page.locator("textarea").count(), 0);
    await follow(page, page.getByRole("link", { name: "Next page" }));
    await hasRow(page, "element", /50\s+job-50-/);
    await page.goto(`${base}/ui/store/key?key=orders`);
    await hasRow(page, "group", /<i>billing\s+53\s+7\s+1\s+7-0/);
    await follow(page, page.getByRole("link", { name: "Next page" }));
    await hasRow(page, "element", /60-0\s+<b>: order 60/);
    await page.goto(`${base}/ui/store`);
    await expectError(page, () => save(page, "orders", "text"), /is a stream/);
    assert.equal(await redis.xlen("orders"), 60);
    await redis.del("backlog");
  });

  await step("the overview shows the subscribers of each replica node", async () => {
    const subscriber = redis.duplicate();
    await subscriber.subscribe("news", "sports");
    await page.goto(`${base}/ui`);
    await hasRow(page, "pubsub", /connected\s+1\s+2\s+0\s+0/);
    subscriber.disconnect();
  });

  await step("without scripts, the forms change a key of another Redis database", async () => {
    const plain = await open({ javaScriptEnabled: false });
    await plain.goto(`${base}/ui/store?db=3`);
    await save(plain, "color", "blue");
    await redis.select(3);
    assert.equal(await redis.get("color"), "blue");
    await redis.select(0);
    await plain.goto(`${base}/ui/store/key?key=color&db=3`);
    assert.equal(await plain.locator("#value pre").innerText(), "blue");
    await plain.context().close();
  });

  await step("a key of the coordinator has its TTL, and its shown name works as a filter", async () => {
    await send("PUT", `${coordinator}/v1/kv/bin/%FF%00%25?ttl_seconds=7200`, "leased");
    await page.goto(`${base}/ui/keys`);
    await page.getByLabel("Key prefix").fill("bin/\\xff\\x00%");
    await submit(page, "Filter");
    await hasRow(page, "key", /^bin\/\\xff\\x00%\s+"leased"\s+(2 h|1 h 5\d min)/);
  });
}
