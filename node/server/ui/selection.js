// The filter, order and page. They live in the URL's fragment, so that a view can be shared.

import { TONES } from "./summary.js";

const VALID = {
  filter: /^.{1,512}$/,
  status: new RegExp(`^(${Object.keys(TONES).join("|")})$`),
  sort: /^(name|lag|rate|size)$/,
  page: /^\d{1,6}$/,
};

/** The valid part of the fragment. Nothing else in it is sent to the node. */
export function selection() {
  const given = new URLSearchParams(location.hash.slice(1));
  const valid = new URLSearchParams();
  for (const [key, pattern] of Object.entries(VALID)) {
    const value = given.get(key) ?? "";
    if (pattern.test(value)) valid.set(key, value);
  }
  return valid;
}

/** Changing anything but the page returns to the first page. @param {string} key @param {string} value */
export function select(key, value) {
  const next = selection();
  next.delete("page");
  if (value) next.set(key, value);
  else next.delete(key);
  history.replaceState(null, "", `#${next}`);
}
