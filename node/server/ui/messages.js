// Messages, keys and objects. The node has already cut and escaped their text.

import { attrs, button, el } from "./dom.js";
import { bytes, dateTime, exact, plural, visible } from "./format.js";
import { facts, placeholder } from "./widgets.js";

const LETTER_PREFIX = "Headwater-Dead-Letter-";
const REASONS = new Map([
  ["max_deliver", "Ran out of deliveries"],
  ["terminated", "Terminated by a client"],
  ["expired", "Expired"],
  ["max_msgs", "Removed by the message limit"],
  ["max_bytes", "Removed by the size limit"],
  ["max_msgs_per_subject", "Removed by the limit per subject"],
]);

/** @typedef {{kind: Kind, takesDeadLetters: boolean, opened: Map<number, Answer<Messages> | undefined>}} Context */

/** @param {Message} message @param {string} wanted */
const header = ({ headers }, wanted) => headers.find(([name]) => name === wanted)?.[1];

/** @param {Message} message */
function deadLetter(message) {
  /** @param {string} name */
  const part = (name) => header(message, LETTER_PREFIX + name) ?? "";
  if (!part("Reason")) return null;
  const deliveries = Number(part("Deliveries"));
  const stored = Date.parse(part("Time"));
  const origin = [
    `Message ${part("Sequence")} of ${part("Stream")}`,
    `consumer ${part("Consumer")}`,
    deliveries > 0 ? plural(deliveries, "delivery", "deliveries") : "never delivered",
    !Number.isNaN(stored) && `stored ${dateTime(stored)}`,
    part("Damaged") && "its content was unreadable",
  ];
  const reason = (REASONS.get(part("Reason")) ?? part("Reason")) + (part("Detail") && `: ${part("Detail")}`);
  return el("p.note.letter.warn", el("b", visible(`${reason}.`)), visible(` ${origin.filter(Boolean).join(", ")}.`));
}

/** @param {Answer<Messages> | undefined} answer */
function whole(answer) {
  if (!answer || !("body" in answer)) return placeholder(answer);
  const [message] = answer.body.messages;
  if (!message) return el("p.muted", "The stream no longer has this message.");
  const { error, headers, headers_omitted, payload, payload_bytes, shown_bytes } = message;
  if (error) return el("p.bad", visible(error));
  return el(
    ".details",
    facts(
      "dl.headers",
      headers.map(([name, value]) => [name, value || "(empty)"]),
    ),
    headers_omitted > 0 && el("p.muted", `${plural(headers_omitted, "more header")} not shown.`),
    payload_bytes > 0 ? el("pre", payload.replace(/[^\n\t]+/g, visible)) : el("p.muted", "No payload."),
    shown_bytes < payload_bytes && el("p.muted", `The first ${bytes(shown_bytes)} of ${bytes(payload_bytes)}.`),
  );
}

/** @param {Message} message */
function preview({ error, payload, shown_bytes, payload_bytes }) {
  if (error) return el("p.bad", visible(error));
  const line = visible(payload.replace(/[\n\t]+/g, " "));
  return line && el("p.preview", line, shown_bytes < payload_bytes && "…");
}

/** A bucket marks a removed key or object with a last message. @param {Message} message @param {Kind} kind */
function isRemoved(message, kind) {
  if (kind !== "kv") return message.object?.deleted;
  return ["DEL", "PURGE"].includes(header(message, "KV-Operation") ?? "") || !!header(message, "Nats-Marker-Reason");
}

/**
 * @param {{seq: number, name: string, notes: (string | false)[], extra?: HTMLElement | false}} entry
 * @param {Message | null} message @param {Context} context
 */
function item({ seq, name, notes, extra }, message, { kind, takesDeadLetters, opened }) {
  const time = message && !message.error && dateTime(message.time_ms);
  const article = el(
    "article.item",
    el(
      ".title",
      attrs(button("button.name", "open", `${seq}`, visible(name)), { "aria-expanded": `${opened.has(seq)}` }),
      message && isRemoved(message, kind) && el("span.badge.warn", "deleted"),
      el("span.muted", [...notes, time].filter(Boolean).join(" · ")),
      extra,
    ),
    message && takesDeadLetters && deadLetter(message),
    opened.has(seq) ? whole(opened.get(seq)) : message && !message.object && preview(message),
  );
  return attrs(article, { "data-key": `${seq}` });
}

/** @param {Message} message @param {Context} context */
export function messageItem(message, context) {
  const { seq, subject, error, payload_bytes } = message;
  const notes = [`${context.kind === "kv" ? "revision" : "sequence"} ${exact(seq)}`, !error && bytes(payload_bytes)];
  return item({ seq, name: error ? "Unreadable message" : subject, notes }, message, context);
}

/** @param {Key} key @param {Context} context */
export function keyItem({ subject, messages, last_seq: seq, last }, context) {
  if (last?.object) return item({ seq, name: last.object.name, notes: [bytes(last.object.size)] }, last, context);
  const isKey = context.kind === "kv";
  const name = isKey ? subject.replace(/^\$KV\.[^.]+\./, "") : subject;
  const notes = isKey
    ? [`revision ${exact(seq)}`, !!last && bytes(last.payload_bytes)]
    : [plural(messages, "message"), `last sequence ${exact(seq)}`];
  const extra = messages > 1 && button("button.chip", "history", subject, isKey ? "History" : "Messages");
  return item({ seq, name, notes, extra }, last, context);
}
