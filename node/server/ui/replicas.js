// The positions of a group's replicas, as bars on one axis and as numbers.

import { attrs, el, mark } from "./dom.js";
import { UNKNOWN, durability, exact, words } from "./format.js";

const POSITIONS = /** @type {const} */ ([
  ["purged", "Removed from the Raft log"],
  ["persisted", "In fsynced stream files, covered by a checkpoint"],
  ["snapshot", "The latest snapshot. A hollow marker is async: ahead of the persisted data"],
  ["applied", "Applied to the in-memory state"],
  ["committed", "Held by a quorum"],
]);
const PROGRESS_TONES = { queued: "muted", switching: "info", done: "good" };
/** The share of a bar that stands for all entries that every replica has purged. */
const PURGED_SHARE = 0.06;

/** An R1 stream writes straight to its files. The catalog uses Raft even on a single node. @param {Row} row */
export const hasRaftLog = ({ replicas, isCatalog }) => replicas.length > 1 || isCatalog === true;

/** Maps a log index to a fraction of the bar. @param {Row} row @returns {(index: number) => number} */
function axis(row) {
  const marks = row.replicas.flatMap(({ state }) => state?.watermarks ?? []);
  const first = hasRaftLog(row) ? Math.min(...marks.map(({ purged }) => purged)) : 0;
  const last = Math.max(...marks.map(({ committed }) => committed));
  const start = first > 0 ? PURGED_SHARE : 0;
  return (index) => (last > first ? start + ((1 - start) * (index - first)) / (last - first) : Math.sign(index));
}

/** @param {ReplicaState} state @param {Row} row */
function bar({ watermarks, snapshot }, row) {
  const at = axis(row);
  const barrier = row.change?.barrier;
  const layers = /** @type {const} */ (["committed", "applied", "persisted", "purged"]);
  return el(
    ".bar",
    layers.map((name) => (name !== "purged" || hasRaftLog(row)) && mark(`i.${name}`, at(watermarks[name]))),
    snapshot?.index ? mark(snapshot.async ? "b.snapshot.async" : "b.snapshot", at(snapshot.index)) : null,
    barrier ? attrs(mark("u.barrier", at(barrier)), { title: `The change starts at index ${exact(barrier)}` }) : null,
  );
}

/** The phase until the replica has recovered, and then its role. @param {ReplicaState | null} state */
function role(state) {
  if (!state) return el("span.bad", "no report");
  if (state.phase === "Recovered") return el(state.role === "Leader" ? "b" : "span.muted", words(state.role));
  return el(["Failed", "Quarantined", "Damaged"].includes(state.phase) ? "span.bad" : "span.warn", words(state.phase));
}

/** @param {Replica} replica @param {Row} row */
export function replicaLine({ node, state, progress }, row) {
  const numbers = POSITIONS.map(([name]) => {
    const index = name === "snapshot" ? state?.snapshot?.index : state?.watermarks[name];
    if (name === "purged" && !hasRaftLog(row)) {
      return attrs(el("span.muted", "no log"), { title: "An R1 stream has no Raft log", "data-label": name });
    }
    return attrs(el("span", index === undefined ? UNKNOWN : exact(index)), { title: name, "data-label": name });
  });
  const line = el(
    ".replica",
    el(".who", node, " ", role(state)),
    state ? bar(state, row) : el(".bar.missing"),
    el(".positions.number", numbers),
    el(
      ".mode",
      state && durability(state.durability),
      progress && el(`span.badge.${PROGRESS_TONES[progress]}`, progress),
    ),
  );
  return attrs(line, { "data-key": node });
}

/** The column headings, which are also the legend. */
export function legend() {
  const keys = POSITIONS.map(([name, title]) => attrs(el("span", el(`i.key.${name}`), name), { title }));
  const columns = [
    el(".who", "replica"),
    el(".log", "positions", el("span", el("i.key.snapshot.async"), "async snapshot")),
    el(".positions.number", keys),
    el(".mode", "durability"),
  ];
  return el(".replica.legend.muted", columns);
}
