// The page on screen, with its filter and order. They live in the URL's fragment, so that a view can be shared.

import { TONES } from "./summary.js";

const VALID = {
  stream: /^[^]{1,512}$/,
  tab: /^(keys|messages|connections)$/,
  filter: /^.{1,512}$/,
  status: new RegExp(`^(${Object.keys(TONES).join("|")})$`),
  show: /^(streams|kv|objects|dead_letters)$/,
  sort: /^(name|lag|rate|size)$/,
  consumer: /^.{1,255}$/,
  account: /^.{1,64}$/,
  order: /^(pending|msgs_from|msgs_to|subs|idle)$/,
  page: /^\d{1,6}$/,
};

/** The fragment's values. One that is absent or invalid is empty, so it is never sent to the node. */
export function selection() {
  const given = new URLSearchParams(location.hash.slice(1));
  const values = Object.entries(VALID).map(([key, pattern]) => {
    const value = given.get(key) ?? "";
    return [key, pattern.test(value) ? value : ""];
  });
  return /** @type {Record<keyof typeof VALID, string>} */ (Object.fromEntries(values));
}

/** Changing anything but the page returns to the first page. @param {string} key @param {string} value */
export function select(key, value) {
  const next = Object.entries({ ...selection(), page: "", [key]: value }).filter(([, value]) => value);
  history.replaceState(null, "", `#${new URLSearchParams(next)}`);
}
