// The last recoveries on a timeline, with one lane for each node.

import { attrs, el, mark } from "./dom.js";
import { bytes, dateTime, duration, exact, plural, replicasOf, words } from "./format.js";

/** @type {Record<Cause, string>} */
const TONES = { CleanStop: "good", Crash: "warn", PowerLoss: "bad", Repair: "info" };
const SPANS_MS = [1, 4, 20, 60, 240, 1440, 5760, 40_320].map((minutes) => minutes * 60_000);

/** @param {Recovery} event @param {Replica | undefined} catalog The same node's replica of the catalog. */
function describe({ cause, start_ms, end_ms, replicas, entries_replayed, async_snapshots, bytes_fetched }, catalog) {
  const last = catalog?.state?.last_recovery;
  const catalogStart = last?.cause === cause ? Date.parse(last.started_at) : NaN;
  const hasCatalog = start_ms <= catalogStart && catalogStart <= end_ms;
  const parts = [
    `${replicasOf(replicas - Number(hasCatalog), hasCatalog)} in ${duration(end_ms - start_ms)}`,
    async_snapshots && `${exact(async_snapshots)} from an async snapshot`,
    `${plural(entries_replayed, "entry", "entries")} replayed`,
    bytes_fetched && `${bytes(bytes_fetched)} fetched`,
  ];
  return parts.filter(Boolean).join(", ");
}

/** @param {NodeView} node @param {Row} catalog @param {number} now @param {number} span */
function lane({ name, recoveries }, catalog, now, span) {
  const [last] = recoveries;
  if (!last) return [];
  const replica = catalog.replicas.find(({ node }) => node === name);
  const marks = recoveries.map((event) => {
    const dot = mark(`i.${TONES[event.cause]}`, (now - event.end_ms) / span);
    dot.style.width = `${(100 * (event.end_ms - event.start_ms)) / span}%`;
    return attrs(dot, { title: `${dateTime(event.start_ms)}, ${words(event.cause)}: ${describe(event, replica)}` });
  });
  const cause = el(`span.badge.${TONES[last.cause]}`, words(last.cause));
  return [
    el("b", name),
    el(".lane", marks),
    el("p", cause, ` ${duration(now - last.start_ms)} ago: ${describe(last, replica)}`),
  ];
}

/** @param {View} view */
export function timeline({ nodes, catalog, now_ms }) {
  const ages = nodes.flatMap((node) => node.recoveries).map((event) => now_ms - event.start_ms);
  const title = el("h2", "Last recoveries");
  if (ages.length === 0) return [title, el("p.muted", "None reported.")];
  const oldest = Math.max(...ages);
  const span = SPANS_MS.find((each) => each >= oldest) ?? oldest;
  const ticks = [`${duration(span)} ago`, duration(span / 2), "now"].map((text) => el("span", text));
  return [
    title,
    el(
      ".timeline",
      nodes.flatMap((node) => lane(node, catalog, now_ms, span)),
      el(".axis.muted", ticks),
    ),
  ];
}
