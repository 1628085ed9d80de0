// One page of a stream's consumers.

import { attrs, el } from "./dom.js";
import { age, exact, interval, plural, visible } from "./format.js";
import { limit, sibling, subjectList } from "./settings.js";
import { facts, link, pageButtons, placeholder } from "./widgets.js";

/** @param {string} key The value of `headwater.order_key`. */
const orderKey = (key) =>
  key === "subject" ? "the whole subject" : `subject token${key.includes(",") ? "s" : ""} ${key}`;

/** @param {string} stream @param {Settings} settings */
function settingsOf(stream, settings) {
  const { values, metadata } = settings;
  const { "headwater.order_key": order, "headwater.dead_letter_stream": target, ...others } = metadata;
  return facts("dl.inline", [
    ["Filter", subjectList(settings)],
    ["Deliver", `${values.deliver_policy ?? "all"}`],
    ["Ack", `${values.ack_policy ?? "none"}`],
    ["Ack wait", limit(values.ack_wait, interval)],
    ["Max deliveries", limit(values.max_deliver, exact)],
    ["Max unacknowledged", limit(values.max_ack_pending, exact)],
    ["Queue group", `${values.deliver_group ?? ""}`],
    ["Order key", order && orderKey(order)],
    ["Dead letters go to", target && link("a", { stream: sibling(stream, target) }, target)],
    ...Object.entries(others),
  ]);
}

/** @param {string} stream @param {Consumer} consumer @param {number} now */
function card(stream, consumer, now) {
  const { name, settings, oldest, dead_letters_held: held } = consumer;
  const { deliver_subject: isPush, durable_name: isDurable, description } = settings.values;
  const title = el(
    ".title",
    el("h3", visible(name)),
    el("span.muted", `${isDurable ? "durable" : "ephemeral"} ${isPush ? "push" : "pull"}`),
    consumer.is_paused && el("span.badge.info", "paused"),
    held > 0 && el("span.badge.warn", `${plural(held, "dead letter")} held`),
  );
  const figures = facts("dl.figures", [
    ["Undelivered", exact(consumer.pending)],
    ["Oldest undelivered", age(oldest.undelivered_ms, now)],
    ["Unacknowledged", exact(consumer.ack_pending)],
    ["Oldest unacknowledged", age(oldest.unacknowledged_ms, now)],
    ["Redelivered", exact(consumer.redelivered)],
    ["Waiting pulls", exact(consumer.waiting_pulls)],
    ["Delivered up to", exact(consumer.delivered_seq)],
    ["Ack floor", exact(consumer.ack_floor_seq)],
  ]);
  const about = description ? el("p", visible(`${description}`)) : null;
  return attrs(el("article.item", title, about, figures, settingsOf(stream, settings)), { "data-key": name });
}

/** @param {string} stream @param {Answer<Consumers> | undefined} answer */
export function consumerList(stream, answer) {
  if (!answer || !("body" in answer)) return placeholder(answer);
  const { consumers, paging, now_ms } = answer.body;
  if (consumers.length === 0) return el("p.empty.muted", "No consumers.");
  return [
    ...consumers.map((consumer) => card(stream, consumer, now_ms)),
    el("nav.toolbar.pages", pageButtons("page", paging, plural(paging.matches, "consumer"))),
  ];
}
