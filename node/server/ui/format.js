// Numbers, times and names as text.

export const UNKNOWN = "–";
export const exact = new Intl.NumberFormat("en").format;
export const short = new Intl.NumberFormat("en", { notation: "compact" }).format;
export const time = new Intl.DateTimeFormat("en-GB", { timeStyle: "long" }).format;
export const dateTime = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "long" }).format;

/** @param {number} count @param {string} noun */
export const plural = (count, noun, nouns = `${noun}s`) => `${exact(count)} ${count === 1 ? noun : nouns}`;

/** Names a node's replicas, as in "4 streams and the catalog". @param {number} streams @param {boolean} hasCatalog */
export function replicasOf(streams, hasCatalog) {
  if (!hasCatalog) return plural(streams, "stream");
  return streams > 0 ? `${plural(streams, "stream")} and the catalog` : "the catalog";
}

/** @param {number} count */
export function bytes(count) {
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), 5);
  const value = count / 1024 ** power;
  return `${value.toFixed(power > 0 && value < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  for (const [unit, size] of Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000 })) {
    if (ms >= size) return `${short(ms / size)} ${unit}`;
  }
  return `${Math.max(Math.round(ms), 0)} ms`;
}

/** A setting, without rounding. @param {number} ns */
export function interval(ns) {
  const units = Object.entries({ d: 86_400e9, h: 3600e9, min: 60e9, s: 1e9 });
  const [unit, size] = units.find(([, size]) => ns % size === 0) ?? ["ms", 1e6];
  return `${exact(ns / size)} ${unit}`;
}

/** @param {number | null} since @param {number} now */
export const age = (since, now) => (since === null ? UNKNOWN : duration(now - since));

/** @param {Durability} setting */
export function durability({ sync_mode, sync_interval_ms, allow_async_flush }) {
  const interval = sync_interval_ms ? ` ${duration(sync_interval_ms)}` : "";
  return `${sync_mode}${interval}, ${allow_async_flush ? "async" : "sync"} flush`;
}

/** Turns `CatchingUp` into `catching up`. @param {string} name */
export const words = (name) => name.replace(/\B[A-Z]/g, " $&").toLowerCase();

/** Spells out invisible characters, with which one name could pose as another. @param {string} text */
export const visible = (text) =>
  text.replace(/[\p{Cc}\p{Cf}]/gu, (found) => `\\u{${found.codePointAt(0)?.toString(16)}}`);
