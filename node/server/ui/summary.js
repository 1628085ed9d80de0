// The banner that says what is wrong, most urgent first.

import { el } from "./dom.js";
import { plural } from "./format.js";

/** @type {Record<Status, string>} */
export const TONES = {
  unavailable: "bad",
  damaged: "bad",
  degraded: "warn",
  recovering: "warn",
  changing: "info",
  healthy: "good",
};

/** The statuses that streams have, with their counts. @param {View} view */
export const counts = (view) => /** @type {[Status, number][]} */ (Object.entries(view.counts));

/** @param {View} view */
export const streamCount = (view) => counts(view).reduce((sum, [, count]) => sum + count, 0);

/** @param {NodeView} node */
export const isLowOnMemory = ({ memory }) => memory?.pressure === "high" || memory?.pressure === "critical";

/** @param {NodeView} node */
export function nodeStatus(node) {
  if (node.error) return { tone: "bad", text: "unreachable" };
  if (node.space?.is_low) return { tone: "bad", text: "low on disk space" };
  if (isLowOnMemory(node)) return { tone: "bad", text: "low on memory" };
  return node.state === "leaving" ? { tone: "info", text: "leaving" } : { tone: "good", text: "up" };
}

/** @param {View} view */
export function findings(view) {
  const all = [
    ...view.nodes.map((node) => ({ tone: nodeStatus(node).tone, text: `${node.name} is ${nodeStatus(node).text}` })),
    ...counts(view).map(([status, count]) => ({ tone: TONES[status], text: `${plural(count, "stream")} ${status}` })),
    { tone: TONES[view.catalog.status], text: `catalog ${view.catalog.status}` },
  ];
  return ["bad", "warn", "info"].flatMap((tone) => all.filter((finding) => finding.tone === tone));
}

/** @param {View} view */
function context(view) {
  const up = view.nodes.filter((node) => !node.error).length;
  if (view.nodes.length === 0) return `${view.served_by} has not joined a cluster yet.`;
  if (2 * up <= view.nodes.length) {
    return `${view.served_by} cannot reach a majority and may itself be cut off. Check another node's console.`;
  }
  return `${up} of ${plural(view.nodes.length, "node")} up, ${plural(streamCount(view), "stream")}`;
}

/** @param {View} view */
export function summary(view) {
  const found = findings(view);
  const headline = found.map(({ text }) => text).join(" · ") || "All healthy";
  return el(`.banner.${found[0]?.tone ?? "good"}`, el("strong", headline), el("span", context(view)));
}
