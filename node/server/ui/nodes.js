// One card for each node.

import { attrs, el, mark } from "./dom.js";
import { UNKNOWN, bytes, duration, exact, plural, replicasOf, short, visible } from "./format.js";
import { HISTORY, rates } from "./rates.js";
import { isLowOnMemory, nodeStatus } from "./summary.js";

const WAITS_SHOWN = 3;
const HOLDERS_SHOWN = 3;
/** A holder of less than this part of the used memory explains nothing. */
const HOLDER_SHARE_MIN = 0.05;
/** @type {Record<string, string>} */
const HOLDER_NAMES = {
  clients: "client buffers",
  in_memory_messages: "in-memory messages",
  look_ahead: "look-ahead",
  peers: "send queues",
  unflushed: "unflushed messages",
  wal_queue: "WAL queue",
};

/** @param {string} label @param {number} fraction @param {string} text */
function meter(label, fraction, text, isCritical = false) {
  return [el("span.muted", label), el(".meter", mark(isCritical ? "i.bad" : "i", fraction)), el("span.number", text)];
}

/** @param {NodeView} node */
function memory(node) {
  if (!node.memory) return null;
  const { used_bytes: used, limit_bytes: limit } = node.memory;
  const text = limit ? `${bytes(used)} of ${bytes(limit)}` : `${bytes(used)}, no limit`;
  return [...meter("Memory", limit ? used / limit : 0, text, isLowOnMemory(node)), holders(node, used)];
}

/** The largest holders of memory. @param {NodeView} node @param {number} used */
function holders(node, used) {
  const largest = Object.entries(node.memory_holders)
    .filter(([, size]) => size >= used * HOLDER_SHARE_MIN)
    .sort(([, a], [, b]) => b - a)
    .slice(0, HOLDERS_SHOWN)
    .map(([holder, size]) => `${HOLDER_NAMES[holder] ?? holder.replaceAll("_", " ")} ${bytes(size)}`);
  return largest.length > 0 && el("span.muted.holders", largest.join(" · "));
}

/** The bar is full when the node rejects messages, because of the volume or of its cap. @param {NodeView} node */
function disk({ space, capacity_bytes: capacity, stored_bytes: stored }) {
  if (!space) return null;
  const free = Math.max(Math.min(space.free_bytes - space.min_free_bytes, (capacity ?? Infinity) - (stored ?? 0)), 0);
  const used = capacity ? Math.max(1 - free / capacity, 0) : 0;
  const share = capacity ? `${Math.floor(100 * used)}% used, ` : "";
  return meter("Disk", used, `${share}${bytes(free)} free`, space.is_low);
}

/** @param {NodeView} node @param {string} label @param {"in" | "out"} way */
function traffic(node, label, way) {
  const messages = rates(node.name, `${way}_msgs`);
  const [latest, volume] = [messages.at(-1), rates(node.name, `${way}_bytes`).at(-1) ?? 0];
  const peak = Math.max(...messages, 1);
  const columns = Array.from({ length: HISTORY }, (_, at) => mark("i", (messages.at(at - HISTORY) ?? 0) / peak));
  const text = latest === undefined ? UNKNOWN : `${short(latest)} msg/s, ${bytes(volume)}/s`;
  return [el("span.muted", label), el(".spark", columns), el("span.number", text)];
}

/** @param {NodeView} node */
function gauges(node) {
  return el(
    ".gauges",
    meter("Leads", node.leaders / node.replicas, `${exact(node.leaders)} of ${plural(node.replicas, "stream")}`),
    memory(node),
    disk(node),
    node.traffic && [...traffic(node, "In", "in"), ...traffic(node, "Out", "out")],
  );
}

/** @param {NodeView} node */
export function nodeCard(node) {
  const { tone, text } = nodeStatus(node);
  const facts = [
    node.version && `v${node.version}`,
    node.traffic && `up ${duration(1000 * node.traffic.uptime_seconds)}`,
    node.traffic && plural(node.traffic.connections, "client"),
  ];
  const waits = node.waits.slice(0, WAITS_SHOWN).map(({ account, stream, why }) => {
    return el("p.info", visible(`Waiting for ${account === "$G" ? "" : `${account}/`}${stream}: ${why}`));
  });
  const held = replicasOf(node.replicas, node.catalogue !== "none");
  const card = el(
    "article.card.node",
    el(
      ".title",
      el("h2", node.name),
      el(`span.badge.${tone}`, text),
      el("span.muted", facts.filter(Boolean).join(" · ")),
    ),
    node.error ? [el("p.bad", node.error), el("p.muted", `It holds ${held}.`)] : gauges(node),
    !node.error && !node.traffic && el("p.muted", "This node runs an older release, which reports less."),
    waits,
  );
  return attrs(card, { "data-key": node.name });
}
