// The list of streams, with its status filter and pages.

import { details } from "./details.js";
import { attrs, button, el } from "./dom.js";
import { UNKNOWN, bytes, durability, exact, plural, short, visible } from "./format.js";
import { legend, replicaLine } from "./replicas.js";
import { heldNotes, kindBadges, shownName } from "./settings.js";
import { TONES, counts, streamCount } from "./summary.js";
import { link, pageButtons } from "./widgets.js";

/** @typedef {Map<string, Answer<Stream> | undefined>} Expanded The expanded rows, with their streams' settings. */

/** @param {Row} row */
function facts({ contents, rate, lag, is_asleep }) {
  if (!contents) return null;
  const worst = lag?.[0];
  const speed = is_asleep ? "idle" : `${rate === null ? UNKNOWN : short(rate)} msg/s`;
  return [
    el("p.muted", `${speed} · ${short(contents.messages)} stored · ${bytes(contents.bytes)}`),
    contents.consumers > 0 &&
      el(
        "p.muted",
        `${plural(contents.consumers, "consumer")} · max lag `,
        el("b.lag", worst ? exact(worst.pending) : UNKNOWN),
      ),
  ];
}

/** @param {Replica[]} replicas */
function hasLeader(replicas) {
  const term = Math.max(...replicas.map(({ state }) => state?.term ?? 0));
  return replicas.some(({ state }) => state?.role === "Leader" && state.term === term);
}

/** @param {Row} row */
function notes({ status, problems, origins, change, replicas }) {
  const failures = origins.flatMap(({ name, error }) => (error ? `Cannot copy from ${name}: ${error}` : []));
  const outage = replicas.length === 1 ? "Its only replica is not serving" : "No leader with a quorum";
  const all = [...(status === "unavailable" ? [outage] : []), ...problems, ...failures];
  const what = change?.target ? `Changing durability to ${durability(change.target)}.` : "Changing replicas.";
  const waiting = change?.waiting.join(" and ");
  return [
    status === "changing" && !hasLeader(replicas) && el("p.note.info", el("b", "Changing leader.")),
    change && el("p.note.info", el("b", what), waiting && ` Waiting for ${visible(waiting)}.`),
    all.length > 0 && el(`p.note.${TONES[status]}`, visible(all.join(" · "))),
  ];
}

/** @param {Row} row @param {string} key @param {Expanded} expanded @param {number} now */
function group(row, key, expanded, now) {
  const name = attrs(button("button.name", "expand", key, shownName(row.name, row.kind)), {
    "aria-expanded": `${expanded.has(key)}`,
  });
  const article = el(
    "article.group",
    el(
      ".about",
      el(
        ".title",
        name,
        el(`span.badge.status.${TONES[row.status]}`, row.status),
        kindBadges(row.kind, row.takes_dead_letters),
      ),
      facts(row),
      !row.isCatalog && link("a.more", { stream: row.name }, row.kind === "stream" ? "Open stream" : "Open bucket"),
    ),
    el(
      ".replicas",
      row.replicas.map((replica) => replicaLine(replica, row)),
      notes(row),
      heldNotes(row.name, row.held),
      expanded.has(key) && details(row, expanded.get(key), now),
    ),
  );
  return attrs(article, { "data-key": key });
}

/** @param {string} label */
const heading = (label) => el(".group.heading", el(".about.muted", label), legend());

/** @param {View} view @param {Expanded} expanded */
export function streamList(view, expanded) {
  const rows = view.streams.map((row) => group(row, row.name, expanded, view.now_ms));
  if (rows.length > 0) return [heading("stream"), ...rows];
  if (streamCount(view) > 0) return el("p.empty.muted", "No stream matches.");
  return el("p.empty.muted", "No streams yet. Apply a Stream manifest or run ", el("code", "nats stream add"), ".");
}

/** @param {View} view @param {Expanded} expanded */
export function catalog(view, expanded) {
  return [heading("catalog"), group({ ...view.catalog, isCatalog: true }, "", expanded, view.now_ms)];
}

/** @param {View} view @param {string} chosen */
export function statusFilter(view, chosen) {
  /** @param {string} status @param {string} tone @param {number} count */
  const chip = (status, tone, count) =>
    attrs(button(`button.chip.${tone}`, "status", status, `${status || "all"} ${exact(count)}`), {
      "aria-pressed": `${status === chosen}`,
    });
  return [
    chip("", "muted", streamCount(view)),
    ...counts(view).map(([status, count]) => chip(status, TONES[status], count)),
    chosen && !(chosen in view.counts) && chip(chosen, "muted", 0),
  ];
}

/** @param {View} view */
export function pager({ paging, survey_seconds }) {
  const isSlow = survey_seconds >= 2;
  return [
    ...pageButtons("page", paging, plural(paging.matches, "stream")),
    isSlow && el("span.muted", `Totals, rates and order refresh every ${Math.round(survey_seconds)} s.`),
  ];
}
