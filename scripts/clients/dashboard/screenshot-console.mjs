// Takes a screenshot of the overview under load. Run by scripts/screenshot-console with a URL and a file name.
import { writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";
import UPNG from "upng-js";

const [url, path] = process.argv.slice(2);
// Samples that the message chart should have.
const SAMPLES = 12;

// Runs in the browser: all nodes are healthy, messages flow, and the chart has enough samples.
function isPresentable(samples) {
  const published = document.querySelector(".tiles div:nth-child(4) dd")?.textContent;
  const lines = document.querySelectorAll('figure:last-child polyline[stroke-width="2"]');
  const isHealthy = document.querySelector('[data-testid="verdict"]').textContent.startsWith("Healthy");
  // On a fast machine, the demo finishes before there are enough samples.
  const isDrained = document.querySelector(".tiles div:last-child dd")?.textContent === "0";
  return isHealthy && parseFloat(published) > 0 && lines[0]?.points.length >= (isDrained ? 3 : samples);
}

const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--no-sandbox", "--disable-gpu"] });
try {
  const page = await browser.newPage({ viewport: { width: 1280, height: 720 } });
  while (!(await fetch(url).catch(() => null))?.ok) await sleep(200);
  await page.goto(url);
  await page.waitForFunction(isPresentable, SAMPLES, { timeout: 0, polling: 200 });
  const { y, height } = await page.locator("#map").boundingBox();
  const image = UPNG.decode(await page.screenshot({ fullPage: true, clip: { x: 0, y: 0, width: 1280, height: y + height + 16 } }));
  // A palette of 256 colors makes the file much smaller.
  writeFileSync(path, Buffer.from(UPNG.encode(UPNG.toRGBA8(image), image.width, image.height, 256)));
} finally {
  await browser.close();
}
