// The browser, the cluster and the checks that the dashboard's tests share.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

export const cluster = JSON.parse(readFileSync(`${process.env.DATA}/cluster.json`, "utf8"));
export const node = (name) => cluster.processes.find((candidate) => candidate.name === name);
export const signal = (name, kind) => process.kill(node(name).pid, kind);
export const base = node("gateway-1").url;
export const broker = node("broker-1").url;
export const coordinator = node("coordinator-1").url;
export const bearer = (token) => ({ authorization: `Bearer ${cluster.tokens[token]}` });

// Sends a JSON request as the administrator, and retries it while a leader is being elected.
export async function send(method, url, body, headers = {}) {
  const request = { method, headers: { ...bearer("admin"), "content-type": "application/json", ...headers }, body: JSON.stringify(body) };
  for (;;) {
    const response = await fetch(url, request);
    const text = await response.text();
    if (response.ok) return text && JSON.parse(text);
    assert.ok(response.status > 500, `${method} ${url}: ${text}`);
    await sleep(200);
  }
}

export const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM,
  args: ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"],
});
// Script errors, violations of the content security policy, failed requests, and requests to other origins.
export const complaints = [];

// Opens a page and signs in with one of the cluster's tokens.
export async function open(options = {}, token = "admin") {
  const context = await browser.newContext(options);
  // Only ends a wait that would never succeed, so it leaves room for a stalled machine.
  context.setDefaultTimeout(120_000);
  const page = await context.newPage();
  page.on("console", (message) => {
    if (["error", "warning"].includes(message.type())) complaints.push(`${message.text()} at ${message.location().url} on ${page.url()}`);
  });
  page.on("pageerror", (error) => complaints.push(String(error)));
  page.on("request", (request) => request.url().startsWith(base) || complaints.push(`requests ${request.url()}`));
  await page.goto(`${base}/ui/login`);
  await page.getByLabel("Token").fill(cluster.tokens[token]);
  await submit(page, "Sign in");
  return page;
}

// Moves to a page that does not refresh itself. The page has the dashboard's origin, because Chromium can request the icon of
// the previous page after the navigation, and reports an error if it does so from about:blank.
export const park = (page) => page.goto(`${base}/ui/login`);

// Clicks a link or a button, and waits for the page that it loads.
export async function follow(page, control) {
  await Promise.all([page.waitForEvent("load"), control.click()]);
}

export const submit = (page, name) => follow(page, page.getByRole("button", { name, exact: true }));

// Runs an action that must load an error page, which the browser reports on its console.
export async function expectError(page, action, expected) {
  const before = complaints.length;
  await action();
  assert.match(await page.locator("main .problem").innerText(), expected);
  for (const complaint of complaints.splice(before)) assert.match(complaint, /status of 4\d\d/);
}

export async function step(name, work) {
  try {
    await work();
    console.log(`ok    ${name}`);
  } catch (error) {
    console.log(`FAILS ${name}`);
    throw error;
  }
}

export const shot = (page, name) => page.screenshot({ path: `${process.env.PICTURES}/${name}.png`, fullPage: true });
export const hasCount = (page, ...expected) =>
  page.waitForFunction(([selector, count]) => document.querySelectorAll(selector).length === count, expected);

// Waits until a row of the open page matches. The text has a tab between two cells.
export const hasRow = (page, testId, pattern) =>
  page.waitForFunction(
    ([id, source]) => Array.from(document.querySelectorAll(`[data-testid="${id}"]`)).some((row) => new RegExp(source).test(row.innerText)),
    [testId, pattern.source],
    { polling: 200 },
  );

// Runs in the browser. Lists the SVG labels that a line crosses, that overlap, or that are cut off.
export function layoutFaults() {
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

export async function checkPages(page, paths, prefix) {
  for (const path of paths) {
    await page.goto(`${base}/ui${path}`);
    assert.deepEqual(await page.evaluate(layoutFaults), [], `/ui${path}`);
    await shot(page, `${prefix}${path.replaceAll(/[^\w-]+/g, "-")}`);
  }
}
