// Polls the node while the page is visible, and handles input.

import { fetchView } from "./api.js";
import { byId, el, field, show } from "./dom.js";
import { exact, time } from "./format.js";
import { nodeCard } from "./nodes.js";
import { record } from "./rates.js";
import { timeline } from "./recoveries.js";
import { select, selection } from "./selection.js";
import { catalog, pager, statusFilter, streamList } from "./streams.js";
import { findings, summary } from "./summary.js";

const POLL_MS = 1000;
const TYPING_MS = 150;

/** @type {Set<string>} */
const expanded = new Set();
/** @type {View | null} */
let view = null;
let token = "";
let isPaused = false;
/** Identifies the latest poll. The responses to earlier ones are dropped. */
let timer = 0;

/** @param {View} view */
function render(view) {
  show("summary", summary(view));
  show("nodes", view.nodes.map(nodeCard));
  show("recoveries", timeline(view));
  show("statuses", statusFilter(view, selection().get("status") ?? ""));
  show("streams", streamList(view, expanded));
  show("pages", pager(view));
  show("catalog", catalog(view, expanded));
  const longest = Math.max(...view.nodes.map(({ name }) => name.length), 0);
  byId("main").style.setProperty("--node-name", `${Math.min(longest, 24)}ch`);
  const indexes = view.streams.flatMap((row) => row.replicas).map(({ state }) => state?.watermarks.committed ?? 0);
  byId("main").style.setProperty("--index", `${exact(Math.max(...indexes, 0)).length + 1}ch`);
}

/** @param {View} view */
function showAge(view) {
  show("updated", `${isPaused ? "Paused" : "Live"} · ${view.served_by} · ${time(view.now_ms)}`);
  document.title = `${isPaused ? "Paused" : (findings(view)[0]?.text ?? "All healthy")} · Headwater`;
}

/** @param {string} reason */
function showFailure(reason) {
  const advice = view ? `The data below is from ${time(view.now_ms)}. Any other node serves the console too.` : "";
  const headline = `Cannot reach ${view?.served_by ?? "the node"}`;
  const next = isPaused ? "Resume to retry" : "Retrying";
  show("failure", el(".banner.bad", el("strong", headline), el("span", `${reason}. ${next}. ${advice}`)));
  show("updated", "Disconnected");
  document.title = "Disconnected · Headwater";
}

function askForToken() {
  byId("rejected").hidden = !token;
  [view, token] = [null, ""];
  show("updated");
  document.title = "Sign in · Headwater";
  field("token").focus();
}

async function poll() {
  if (document.hidden) return;
  const own = timer;
  const result = await fetchView(selection(), token);
  if (own !== timer) return;
  byId("login").hidden = !("needsToken" in result);
  byId("main").classList.toggle("stale", "failure" in result);
  if ("failure" in result) showFailure(result.failure);
  else show("failure");
  if ("needsToken" in result) askForToken();
  else if (!isPaused) schedule(POLL_MS);
  if ("view" in result) {
    view = result.view;
    view.nodes.forEach(record);
    render(view);
    showAge(view);
  }
  byId("main").hidden = byId("pause").hidden = !view;
}

function schedule(delay = 0) {
  clearTimeout(timer);
  timer = setTimeout(poll, delay);
}

function loadSelection() {
  field("filter").value = selection().get("filter") ?? "";
  field("sort").value = selection().get("sort") ?? "status";
  schedule();
}

for (const key of ["filter", "sort"]) {
  field(key).addEventListener("input", () => {
    select(key, field(key).value);
    schedule(TYPING_MS);
  });
}
byId("main").addEventListener("click", ({ target }) => {
  if (!(target instanceof HTMLButtonElement) || !view) return;
  const { action = "", value = "" } = target.dataset;
  if (action === "expand") {
    if (!expanded.delete(value)) expanded.add(value);
    return render(view);
  }
  if (action === "page") byId("statuses").scrollIntoView();
  select(action, value);
  schedule();
});
byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  token = field("token").value.trim();
  field("token").value = "";
  schedule();
});
byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  show("pause", isPaused ? "Resume" : "Pause");
  if (!isPaused) return schedule();
  clearTimeout(timer);
  timer = 0;
  if (view) showAge(view);
});
document.addEventListener("visibilitychange", () => {
  if (isPaused) return;
  // A hidden tab is not updated, so it must not keep reporting that all is healthy.
  document.title = "Headwater";
  byId("main").classList.add("stale");
  schedule();
});
addEventListener("hashchange", loadSelection);
loadSelection();
