// Elements that several pages use.

import { attrs, button, el } from "./dom.js";
import { visible } from "./format.js";

/** @typedef {[string, import("./dom.js").Child]} Fact */

/** @param {string} selector @param {Record<string, string>} place The fragment. @param {string} label */
export const link = (selector, place, label) =>
  attrs(el(selector, visible(label)), { href: `#${new URLSearchParams(place)}` });

/** Labels with their values. Those without a value are left out. @param {string} selector @param {Fact[]} all */
export function facts(selector, all) {
  const shown = all.filter(([, value]) => value);
  /** @param {Fact} fact */
  const item = ([label, value]) =>
    el("div", el("dt.muted", visible(label)), el("dd", typeof value === "string" ? visible(value) : value));
  return shown.length > 0 && el(selector, shown.map(item));
}

/** @param {string[]} headings @param {string[][]} rows */
export function table(headings, rows) {
  /** @param {string} tag @param {string[]} texts */
  const cells = (tag, texts) => texts.map((text) => el(tag, visible(text)));
  const lines = rows.map((row) => el("tr", cells("td", row)));
  return rows.length > 0 && el(".scrolls", el("table", el("tr.muted", cells("th", headings)), lines));
}

/** It is disabled if `to` is false. @param {string} action @param {string} label @param {string | false} to */
export const step = (action, label, to) =>
  attrs(button("button", action, to || "", label), to === false ? { disabled: "" } : {});

/** @param {string} action @param {{page: number, pages: number}} paging @param {string} total */
export function pageButtons(action, { page, pages }, total) {
  if (pages <= 1 && page <= 1) return [];
  return [
    step(action, "Previous", page > 1 && `${page - 1}`),
    step(action, "Next", page < pages && `${page + 1}`),
    el("span", `Page ${page} of ${pages}, ${total}`),
  ];
}

/** Stands in for a body that has not arrived. @param {Answer<unknown> | undefined} answer */
export function placeholder(answer) {
  if (!answer || !("failure" in answer)) return el("p.empty.muted", "Loading…");
  return el("p.empty.bad", visible(`Cannot load this: ${answer.failure}.`));
}
