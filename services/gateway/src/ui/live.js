// Refreshes the sections of a page that are marked `data-live`. Pages also work without this script.
"use strict";

const PERIOD_MS = 2000;
const MAX_PERIOD_MS = 5000;
// A slow page waits this many times as long as its refresh took, so that it loads the services less.
const PAUSE_FACTOR = 2;
const TIMEOUT_MS = 15000;
const state = document.getElementById("state");
const stale = document.getElementById("stale");
let updatedAt = new Date();
let isRefreshing = false;

// An unsampled trace context with the mark that makes every sampler skip the request.
function untraced() {
  const hex = (bytes) =>
    Array.from(crypto.getRandomValues(new Uint8Array(bytes)), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return { traceparent: `00-${hex(16)}-${hex(8)}-00`, tracestate: "quartet=untraced" };
}

// Replaces a section's content, and keeps its open details and the focus.
function replace(part, fresh) {
  part.hidden = fresh.hidden;
  if (part.innerHTML === fresh.innerHTML) return;
  const open = Array.from(part.querySelectorAll("details[open]"), (details) => details.id);
  const identify = (element) =>
    element.getAttribute("href") ?? element.getAttribute("aria-label") ?? element.closest("details")?.id;
  const focused = part.contains(document.activeElement) && identify(document.activeElement);
  part.innerHTML = fresh.innerHTML;
  for (const id of open) document.getElementById(id)?.setAttribute("open", "");
  const controls = Array.from(part.querySelectorAll("a, button, input, summary"));
  if (focused) controls.find((control) => identify(control) === focused)?.focus({ preventScroll: true });
}

function showFailure(reason) {
  document.body.classList.toggle("stale", Boolean(reason));
  stale.hidden = !reason;
  stale.textContent = reason ? `Refresh failed: ${reason}. The data below is from ${updatedAt.toLocaleTimeString()}.` : "";
  const verdict = document.querySelector(".verdict");
  if (reason && verdict) {
    verdict.className = "verdict tone-neutral";
    verdict.replaceChildren(Object.assign(document.createElement("strong"), { textContent: "Health unknown" }));
  }
}

// Rows must not move while the user confirms a deletion or selects text to copy.
function isInUse(part) {
  const selection = getSelection();
  return Boolean(part.querySelector("input:checked")) || (!selection.isCollapsed && part.contains(selection.anchorNode));
}

async function refresh() {
  const parts = Array.from(document.querySelectorAll("[data-live]"));
  if (document.hidden || isRefreshing || parts.length === 0) return;
  if (parts.some(isInUse)) {
    state.textContent = "paused";
    return;
  }
  isRefreshing = true;
  try {
    const response = await fetch(location.href, { headers: untraced(), signal: AbortSignal.timeout(TIMEOUT_MS) });
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok) throw new Error(fresh.querySelector("main .problem")?.textContent ?? `status ${response.status}`);
    for (const part of parts) replace(part, fresh.getElementById(part.id) ?? document.createElement("section"));
    updatedAt = new Date();
    state.textContent = "live";
    showFailure(null);
  } catch (error) {
    state.textContent = "stale";
    showFailure(error.name === "Error" ? error.message : "the gateway does not respond");
  } finally {
    isRefreshing = false;
  }
}

async function poll() {
  const startedAt = performance.now();
  await refresh();
  const pause = (performance.now() - startedAt) * PAUSE_FACTOR;
  setTimeout(poll, Math.min(Math.max(pause, PERIOD_MS), MAX_PERIOD_MS));
}

document.addEventListener("visibilitychange", refresh);
setTimeout(poll, PERIOD_MS);
