// What a stream or bucket is: its name, settings, sequences and held dead letters.

import { el } from "./dom.js";
import { bytes, dateTime, exact, interval, plural, visible } from "./format.js";
import { facts, link } from "./widgets.js";

/** @type {Record<Kind, string>} */
const KINDS = { stream: "", kv: "key-value bucket", objects: "object store" };
const SOURCES_KEY = "headwater.dead_letters_from";

/** A bucket's name lacks the prefix of its stream. @param {string} name @param {Kind} kind */
export const shownName = (name, kind) =>
  visible(kind === "stream" ? name : name.replace(/(^|\/)(KV|OBJ)_(?!.*\/)/, "$1"));

/** The qualified name of a stream in the same account. @param {string} name @param {string} other */
export const sibling = (name, other) => name.slice(0, name.indexOf("/") + 1) + other;

/** @param {Kind} kind @param {boolean} takesDeadLetters */
export const kindBadges = (kind, takesDeadLetters) => [
  KINDS[kind] && el("span.badge.kind.muted", KINDS[kind]),
  takesDeadLetters && el("span.badge.kind.muted", "takes dead letters"),
];

/** @param {Stream} stream */
export const takesDeadLetters = ({ settings }) => SOURCES_KEY in settings.metadata;

/** @param {Settings} settings */
export function subjectList({ subjects, subjects_omitted: omitted }) {
  if (subjects.length === 0) return omitted > 0 && `${plural(omitted, "filter")}, not shown`;
  return subjects.join(", ") + (omitted > 0 ? ` and ${exact(omitted)} more` : "");
}

/** JetStream writes "no limit" as 0 or -1. @param {unknown} value @param {(value: number) => string} format */
export const limit = (value, format) => typeof value === "number" && value > 0 && format(value);

/** @param {Stream} stream @returns {import("./widgets.js").Fact[]} */
function contents({ kind, messages, bytes: size, first_seq, last_seq, subjects, last_ms, created_ms }) {
  return [
    ["Stored", `${plural(messages, kind === "kv" ? "revision" : "message")}, ${bytes(size)}`],
    [kind === "kv" ? "Keys, with deleted ones" : "Distinct subjects", kind !== "objects" && exact(subjects)],
    ["Sequences", messages > 0 ? `${exact(first_seq)} to ${exact(last_seq)}` : `none, next is ${exact(last_seq + 1)}`],
    ["Last write", last_ms > 0 && dateTime(last_ms)],
    ["Created", dateTime(created_ms)],
  ];
}

/** @param {Stream} stream @returns {import("./widgets.js").Fact[]} */
function limits({ kind, settings: { values } }) {
  const isStream = kind === "stream";
  /** @type {import("./widgets.js").Fact[]} */
  const all = [
    [isStream ? "Max age" : "TTL", limit(values.max_age, interval)],
    ["Max messages", limit(values.max_msgs, exact)],
    ["Max size", limit(values.max_bytes, bytes)],
    [kind === "kv" ? "History per key" : "Max per subject", limit(values.max_msgs_per_subject, exact)],
    [kind === "kv" ? "Max value size" : "Max message size", limit(values.max_msg_size, bytes)],
    ["Max consumers", limit(values.max_consumers, exact)],
  ];
  return all.some(([, value]) => value) ? all : [["Limits", "none"]];
}

/** @param {string} name @param {Stream} stream */
export function streamFacts(name, stream) {
  const { values, metadata } = stream.settings;
  const switches = Object.keys(values).filter((key) => values[key] === true);
  /** @param {string} list */
  const links = (list) =>
    el(
      "span.links",
      list.split(",").map((other) => link("a", { stream: sibling(name, other.trim()) }, other.trim())),
    );
  return [
    values.description ? el("p", visible(`${values.description}`)) : null,
    facts("dl.facts", [
      ["Subjects", stream.kind === "stream" && subjectList(stream.settings)],
      ["Stream", stream.kind !== "stream" && name],
      ...contents(stream),
      ["Retention", stream.kind === "stream" && `${values.retention}, discard ${values.discard}`],
      ["Storage", `${values.storage}, ${plural(Number(values.num_replicas), "replica")}`],
      ...limits(stream),
      ["Duplicate window", stream.kind === "stream" && limit(values.duplicate_window, interval)],
      ["Options", stream.kind === "stream" && switches.join(", ")],
    ]),
    facts(
      "dl.facts",
      Object.entries(metadata).map(([key, value]) => [key, key === SOURCES_KEY ? links(value) : value]),
    ),
  ];
}

/** @param {string} name @param {Held | null} held */
export function heldNotes(name, held) {
  if (!held) return [];
  const targets = held.targets.map(({ stream, messages, error }) =>
    el(
      `p.note.held.${error ? "warn" : "info"}`,
      el("b", `${plural(messages, "dead letter")} held`),
      " for ",
      link("a", { stream: sibling(name, stream) }, stream),
      error ? visible(`: ${error}`) : ".",
    ),
  );
  const usage = `Held dead letters use ${bytes(held.bytes)} of ${bytes(held.bytes_max)}.`;
  return [...targets, held.is_full && el("p.note.bad", el("b", "Publishes are rejected."), ` ${usage}`)];
}
