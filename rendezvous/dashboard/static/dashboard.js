// Live updates, local times and the theme switch. Every page also works without JavaScript.
"use strict";

const REFRESH_MS = 2000; // minimum delay between a response and the next request
const BACKOFF_FACTOR = 5; // wait this many times the response time, to limit the load on a slow root
const TIMEOUT_MS = 10000;
const TIME_UPDATE_MS = 10000;

const dateFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const axisFormats = {
  second: new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" }),
  minute: new Intl.DateTimeFormat(undefined, { timeStyle: "short", hourCycle: "h23" }),
  day: new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric", hour: "2-digit", minute: "2-digit", hourCycle: "h23" }),
};
const relativeFormat = new Intl.RelativeTimeFormat(undefined, { style: "short" });

function formatRelative(at) {
  const seconds = (at - Date.now()) / 1000;
  for (const [unit, length] of [["day", 86400], ["hour", 3600], ["minute", 60]]) {
    if (Math.abs(seconds) >= length) return relativeFormat.format(Math.trunc(seconds / length), unit);
  }
  return Math.abs(seconds) < 1 ? "now" : relativeFormat.format(Math.trunc(seconds), "second");
}

function showTimes(root) {
  for (const time of root.querySelectorAll("time")) {
    const at = new Date(time.dateTime);
    time.title = dateFormat.format(at);
    const format = axisFormats[time.dataset.format] ?? dateFormat;
    time.textContent = "ago" in time.dataset ? formatRelative(at) : format.format(at);
  }
}

// ── live updates ────────────────────────────────────────────────────────────────────────────────────────────────────

// Elements with data-live and an id are updated from a fresh copy of the page. Focus, scroll position, typed text and
// open <details> elements are preserved.
const staleBanner = document.getElementById("stale");
let etag = null;
let lastUpdated = new Date();

function updatePage(page) {
  showTimes(page);
  for (const part of document.querySelectorAll("[data-live]")) {
    const replacement = page.getElementById(part.id);
    if (replacement) {
      Idiomorph.morph(part, replacement, {
        ignoreActiveValue: true,
        callbacks: { beforeAttributeUpdated: (name, node) => !(name === "open" && node.tagName === "DETAILS") },
      });
    }
  }
  document.dispatchEvent(new Event("refreshed"));
}

async function refresh() {
  const startedAt = performance.now();
  try {
    const headers = etag ? { "If-None-Match": etag } : {};
    const response = await fetch(location.href, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (response.status === 401 || page.getElementById("key")) { // the home page serves the login form with a 200
      staleBanner.textContent = "You are logged out. Reload this page to log in.";
      staleBanner.hidden = false;
      return;
    }
    const refusal = page.getElementById("refusal");
    if (response.ok) {
      etag = response.headers.get("ETag");
      updatePage(page);
    } else if (refusal) {
      staleBanner.textContent = `${refusal.textContent}. Last updated at ${lastUpdated.toLocaleTimeString()}.`;
    } else if (response.status !== 304) {
      throw new Error(response.statusText); // from a proxy
    }
    if (!refusal) lastUpdated = new Date();
    staleBanner.hidden = !refusal;
  } catch {
    staleBanner.textContent = `The root is not responding. Last updated at ${lastUpdated.toLocaleTimeString()}. `
      + "Run swarm doctor on the root's machine. Jobs resume when it is back.";
    staleBanner.hidden = false;
  }
  scheduleRefresh(Math.max(REFRESH_MS, BACKOFF_FACTOR * (performance.now() - startedAt)));
}

let refreshTimer;
function scheduleRefresh(ms) {
  clearTimeout(refreshTimer);
  if (!document.hidden) refreshTimer = setTimeout(refresh, ms);
}

// ── start-up ─── ────────────────────────────────────────────────────────────────────────────────────────────────────

showTimes(document);
setInterval(() => showTimes(document), TIME_UPDATE_MS);
if (document.querySelector("[data-live]")) {
  scheduleRefresh(REFRESH_MS);
  document.addEventListener("visibilitychange", () => scheduleRefresh(0));
}

for (const field of document.querySelectorAll("input[data-zone]")) {
  field.value ||= Intl.DateTimeFormat().resolvedOptions().timeZone;
}

// Continue multi-step operations automatically.
document.querySelector("form[data-auto-submit]")?.requestSubmit();

const theme = document.getElementById("theme");
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
const isDark = () => (document.documentElement.dataset.theme ?? (prefersDark.matches ? "dark" : "light")) === "dark";
const updateThemeLabel = () => (theme.textContent = isDark() ? "Light" : "Dark");
theme.hidden = false;
theme.addEventListener("click", () => {
  document.documentElement.dataset.theme = isDark() ? "light" : "dark";
  try {
    localStorage.setItem("theme", document.documentElement.dataset.theme);
  } catch {} // storage may be disabled
  updateThemeLabel();
});
prefersDark.addEventListener("change", updateThemeLabel);
updateThemeLabel();
