// Polls the node while the page is visible, and handles input.

import { get, hasToken, setToken } from "./api.js";
import { browse } from "./browser.js";
import { connectionList } from "./connections.js";
import { attrs, byId, el, field, onAction, show } from "./dom.js";
import { exact, time } from "./format.js";
import { nodeCard } from "./nodes.js";
import { record } from "./rates.js";
import { timeline } from "./recoveries.js";
import { select, selection } from "./selection.js";
import { showStream } from "./stream.js";
import { catalog, pager, statusFilter, streamList } from "./streams.js";
import { findings, summary } from "./summary.js";
import { link } from "./widgets.js";

const POLL_MS = 1000;
/** Each node sorts all its connections for a page, so they are requested less often. */
const CONNECTIONS_POLL_MS = 5000;
const TYPING_MS = 150;
const INPUTS = /** @type {const} */ (["filter", "show", "sort", "consumer", "account", "order"]);

/** @type {import("./streams.js").Expanded} */
const expanded = new Map();
/** @type {Set<string>} */
const refreshing = new Set();
/** @type {{name?: string, stream?: Answer<Stream>, consumers?: Answer<Consumers>, connections?: Answer<Connections>}} */
let extras = {};
/** @type {View | null} */
let view = null;
let isPaused = false;
/** Identifies the latest poll. The responses to earlier ones are dropped. */
let timer = 0;

function currentPage() {
  const { stream, tab } = selection();
  if (tab === "connections") return "connections";
  return stream ? "stream" : "overview";
}

/** @param {View} view */
function render(view) {
  const [page, { stream, tab }] = [currentPage(), selection()];
  for (const id of ["overview", "stream", "connections"]) byId(id).hidden = id !== page;
  show(
    "places",
    attrs(link("a.tab", {}, "Cluster"), { "aria-current": `${page === "overview"}` }),
    attrs(link("a.tab", { tab: "connections" }, "Connections"), { "aria-current": `${page === "connections"}` }),
  );
  show("summary", summary(view));
  // The address can change during a poll, and another stream's figures must not appear under this stream's name.
  const own = extras.name === stream ? extras : {};
  if (page === "stream") return showStream(stream, tab, own.stream, own.consumers);
  browse(null);
  if (page === "connections") return show("clients", connectionList(extras.connections));
  renderOverview(view);
}

/** @param {View} view */
function renderOverview(view) {
  show("nodes", view.nodes.map(nodeCard));
  show("recoveries", timeline(view));
  show("statuses", statusFilter(view, selection().status));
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
  byId("rejected").hidden = !hasToken();
  view = null;
  setToken("");
  browse(null);
  show("updated");
  document.title = "Sign in · Headwater";
  field("token").focus();
}

/** The poll does not wait for this, because one leader that hangs would delay every row. @param {string} name */
async function refreshExpanded(name) {
  if (!name || !expanded.has(name) || refreshing.has(name)) return;
  refreshing.add(name);
  const answer = await get("stream", { stream: name });
  refreshing.delete(name);
  if (expanded.has(name)) expanded.set(name, answer);
  if (view) render(view);
}

/** Requests what the page on screen shows besides the view. @returns {Promise<typeof extras>} */
async function fetchExtras() {
  const { stream, tab, consumer, account, order, page } = selection();
  if (tab === "connections") return { connections: await get("connections", { account, sort: order, page }) };
  if (stream) {
    const consumers = tab ? undefined : get("consumers", { stream, filter: consumer, page });
    return { name: stream, stream: await get("stream", { stream }), consumers: await consumers };
  }
  for (const { name } of view?.streams ?? []) refreshExpanded(name);
  return {};
}

async function poll() {
  if (document.hidden) return;
  const own = timer;
  const { filter, status, show: kind, sort, page } = selection();
  const query = currentPage() === "overview" ? { filter, status, show: kind, sort, page } : undefined;
  const [result, fetched] = await Promise.all([get("view", query ?? {}), fetchExtras()]);
  if (own !== timer) return;
  byId("login").hidden = !("needsToken" in result);
  byId("main").classList.toggle("stale", "failure" in result);
  if ("failure" in result) showFailure(result.failure);
  else show("failure");
  if ("needsToken" in result) askForToken();
  else if (!isPaused) schedule(fetched.connections ? CONNECTIONS_POLL_MS : POLL_MS);
  if ("body" in result) {
    [view, extras] = [result.body, fetched];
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
  for (const key of INPUTS) field(key).value = selection()[key];
  schedule();
}

for (const key of INPUTS) {
  field(key).addEventListener("input", () => {
    select(key, field(key).value);
    schedule(TYPING_MS);
  });
}
onAction("main", (action, value) => {
  if (!view) return;
  if (action === "expand") {
    if (!expanded.delete(value)) expanded.set(value, undefined);
    render(view);
    return refreshExpanded(value);
  }
  const listTop = { overview: "statuses", stream: "contents", connections: "main" }[currentPage()];
  if (action === "page") byId(listTop).scrollIntoView();
  select(action, value);
  return schedule();
});
byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  setToken(field("token").value);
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
addEventListener("hashchange", ({ oldURL }) => {
  const isSameStream = new URLSearchParams(new URL(oldURL).hash.slice(1)).get("stream") === selection().stream;
  extras = { name: extras.name, stream: extras.stream };
  if (!isSameStream) scrollTo(0, 0);
  if (view) render(view);
  loadSelection();
});
loadSelection();
