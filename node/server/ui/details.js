// What an expanded row adds: settings, consumers, origins, and each replica's last recovery.

import { el } from "./dom.js";
import { UNKNOWN, age, dateTime, duration, exact, plural, words } from "./format.js";
import { hasRaftLog } from "./replicas.js";
import { streamFacts } from "./settings.js";
import { table } from "./widgets.js";

const CONSUMER_HEADINGS = [
  "consumer",
  "lag (pending)",
  "unacknowledged",
  "redelivered",
  "oldest undelivered",
  "oldest unacknowledged",
];

/** @param {Replica} replica */
function lastRecovery({ node, state }) {
  if (!state?.last_recovery) return null;
  const { cause, started_at, duration_ms, entries_replayed, ...last } = state.last_recovery;
  const parts = [
    `recovered in ${duration(duration_ms)}`,
    `${plural(entries_replayed, "entry", "entries")} replayed`,
    last.snapshot_index && `${last.snapshot_async ? "async " : ""}snapshot at ${exact(last.snapshot_index)}`,
    last.digest_verified && "digest verified",
  ];
  return el(
    "p",
    el("b", node),
    ` ${words(cause)}, ${dateTime(new Date(started_at))}: ${parts.filter(Boolean).join(", ")}`,
  );
}

/** @param {Row} row @param {Answer<Stream> | undefined} answer @param {number} now */
export function details(row, answer, now) {
  const { lag, contents, origins, replicas } = row;
  const consumers = (lag ?? []).map((each) => [
    each.name,
    ...[each.pending, each.ack_pending, each.redelivered].map(exact),
    age(each.oldest.undelivered_ms, now),
    age(each.oldest.unacknowledged_ms, now),
  ]);
  const omitted = (contents?.consumers ?? 0) - consumers.length;
  const copies = origins.map((each) => [
    each.remote ? `${each.name} at ${each.remote}` : each.name,
    each.lag === undefined ? UNKNOWN : exact(each.lag),
  ]);
  const term = Math.max(...replicas.map(({ state }) => state?.term ?? 0), 0);
  return el(
    ".details",
    answer && "body" in answer ? streamFacts(row.name, answer.body) : null,
    table(CONSUMER_HEADINGS, consumers),
    omitted > 0 && el("p.muted", `${plural(omitted, "consumer")} not shown.`),
    table(["copies from", "messages behind"], copies),
    replicas.map(lastRecovery),
    el("p.muted", hasRaftLog(row) ? `Raft term ${term || UNKNOWN}` : "An R1 stream has no Raft log."),
  );
}
