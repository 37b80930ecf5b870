// Opens the dashboard over HTTPS with the certificates of the manual's TLS recipe. Run by scripts/test-ui.
import assert from "node:assert/strict";
import { chromium } from "playwright-core";

// Chromium reads the user's trusted CAs from the NSS database under `home`.
async function title(home, host) {
  const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM,
    args: ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"],
    env: { ...process.env, HOME: home },
  });
  try {
    const page = await browser.newPage();
    await page.goto(`https://${host}:${process.env.PORT}/ui`, { timeout: 120_000 });
    return await page.title();
  } finally {
    await browser.close();
  }
}

for (const host of ["localhost", "127.0.0.1"]) assert.match(await title(process.env.TRUSTING_HOME, host), /Quartet/);
await assert.rejects(title(process.env.EMPTY_HOME, "localhost"), /ERR_CERT_AUTHORITY_INVALID/);
console.log("ok    the browser accepts the manual's certificate, and only if it trusts the CA");
