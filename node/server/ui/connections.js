// The client connections of every node.

import { attrs, el } from "./dom.js";
import { UNKNOWN, bytes, exact, plural } from "./format.js";
import { pageButtons, placeholder, table } from "./widgets.js";

/** @type {Record<string, (connection: Connection) => string | undefined>} */
const COLUMNS = {
  name: ({ name }) => name,
  account: ({ account }) => account ?? "$G",
  user: ({ authorized_user }) => authorized_user,
  address: ({ ip, port }) => `${ip.includes(":") ? `[${ip}]` : ip}:${port}`,
  client: ({ lang, version, type }) => [lang, version, type !== "nats" && type].filter(Boolean).join(" "),
  id: ({ cid }) => `${cid}`,
  subscriptions: ({ subscriptions }) => exact(subscriptions),
  published: ({ in_msgs }) => exact(in_msgs),
  received: ({ out_msgs }) => exact(out_msgs),
  pending: ({ pending_bytes }) => bytes(pending_bytes),
  RTT: ({ rtt }) => rtt,
  idle: ({ idle }) => idle,
  connected: ({ uptime }) => uptime,
};

/** @param {Connections["nodes"][number]} node */
function section({ name, error, total, connections }) {
  const rows = connections.map((connection) => Object.values(COLUMNS).map((cell) => cell(connection) || UNKNOWN));
  const state = error ? el("span.bad", error) : el("span.muted", plural(total, "connection"));
  const article = el("article.item", el(".title", el("h3", name), state), table(Object.keys(COLUMNS), rows));
  return attrs(article, { "data-key": name });
}

/** @param {Answer<Connections> | undefined} answer */
export function connectionList(answer) {
  if (!answer || !("body" in answer)) return placeholder(answer);
  const total = answer.body.nodes.reduce((sum, node) => sum + node.total, 0);
  return [
    ...answer.body.nodes.map(section),
    el("nav.toolbar.pages", pageButtons("page", answer.body, plural(total, "connection"))),
  ];
}
