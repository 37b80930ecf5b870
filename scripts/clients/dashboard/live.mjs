// The page of live subjects. Run by ui.mjs.
import assert from "node:assert/strict";
import { base, broker, cluster, hasCount, shot, step } from "./browser.mjs";

const PREFIX = "shop.<img/src=x>?#é";

async function publish(page, subject, expected) {
  await page.locator('textarea[name="data"]').fill("450");
  await page.locator('input[name="subject"]').fill(subject);
  await page.getByRole("button", { name: "Publish" }).click();
  await page.getByText(expected).waitFor();
}

export async function testLiveSubjects(page) {
  await step("a live subscription through the gateway is listed, and receives a message from the form", async () => {
    const headers = { authorization: `Bearer ${cluster.tokens.app}` };
    const pattern = encodeURIComponent(`${PREFIX}.*`);
    const stream = await fetch(`${broker}/v1/live/subscribe/${pattern}?group=%3Ci%3Eworkers&limit=1`, { headers });
    assert.equal(stream.status, 200);
    await page.goto(`${base}/ui/live`);
    const row = page.getByTestId("live-subscription").filter({ hasText: `${PREFIX}.*` });
    assert.match(await row.innerText(), /<i>workers\s+broker-\d\s+1/);
    await shot(page, "live-subjects");
    await publish(page, "shop.other", "The subject has no subscribers");
    await publish(page, `${PREFIX}.tea`, "Message published.");
    const message = JSON.parse((await stream.text()).match(/^data: (.*)$/m)[1]);
    assert.deepEqual([message.subject, message.data], [`${PREFIX}.tea`, "450"]);
    await hasCount(page, '[data-testid="live-subscription"]', 0);
  });
}
