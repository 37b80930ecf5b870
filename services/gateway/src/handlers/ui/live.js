// Keeps the parts of a page that change as the services are. Everything else works without it.
"use strict";

const PERIOD_MS = 2000;
const state = document.getElementById("state");

// A context that says "do not record": a page that looks every two seconds is nobody's trace.
function quietly() {
  const hex = (bytes) =>
    Array.from(crypto.getRandomValues(new Uint8Array(bytes)), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return { traceparent: `00-${hex(16)}-${hex(8)}-00` };
}

// Takes over what is new, and keeps what the reader has opened and where they are.
function replace(part, fresh) {
  if (part.innerHTML === fresh.innerHTML) return;
  if (part.contains(document.activeElement) && document.activeElement.closest("form")) return;
  const open = Array.from(part.querySelectorAll("details[open]"), (details) => details.id);
  const here = part.contains(document.activeElement) ? document.activeElement.getAttribute("href") : null;
  part.innerHTML = fresh.innerHTML;
  for (const id of open) document.getElementById(id)?.setAttribute("open", "");
  if (here) part.querySelector(`a[href="${CSS.escape(here)}"]`)?.focus();
}

async function look() {
  const parts = document.querySelectorAll("[data-live]");
  if (document.hidden || parts.length === 0) return;
  try {
    const address = new URL(location.href);
    address.searchParams.delete("done");
    const answer = await fetch(address, { headers: quietly(), signal: AbortSignal.timeout(10000) });
    const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
    if (!answer.ok) throw new Error(fresh.querySelector(".problem")?.textContent ?? answer.statusText);
    for (const part of parts) {
      const other = fresh.getElementById(part.id);
      if (other) replace(part, other);
    }
    state.textContent = "live";
    state.className = "quiet";
  } catch (error) {
    state.textContent = `Refresh failed: ${error.message}`;
    state.className = "bad";
  }
}

async function watch() {
  await look();
  setTimeout(watch, PERIOD_MS);
}

setTimeout(watch, PERIOD_MS);
