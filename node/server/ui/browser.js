// The message and key browser. It never polls, because each read is audited. Its filters stay out of the URL, because
// they may name keys.

import { get, hasToken, setToken } from "./api.js";
import { byId, el, field, onAction, show } from "./dom.js";
import { plural } from "./format.js";
import { keyItem, messageItem } from "./messages.js";
import { takesDeadLetters } from "./settings.js";
import { pageButtons, placeholder, step } from "./widgets.js";

/** @type {Record<Kind, string>} */
export const KEY_NOUNS = { stream: "subject", kv: "key", objects: "object" };

/** @typedef {{name: string, tab: string, stream: Stream} | null} Place */

/** @type {Place} */
let place = null;
/** @type {Answer<Messages | Keys> | undefined} */
let answer;
/** @type {import("./messages.js").Context["opened"]} Replaced by each new list, so that late answers are dropped. */
let opened = new Map();
/** The filter of the list on screen, and the first sequence of each page up to this one. */
let [filter, starts] = ["", [""]];
/** The filter with which the messages open next. */
let nextFilter = "";
let wasRejected = false;

/** @param {Messages | Keys} body @param {Stream} stream */
function list(body, stream) {
  const context = { kind: stream.kind, takesDeadLetters: takesDeadLetters(stream), opened };
  const noun = "keys" in body ? KEY_NOUNS[stream.kind] : "message";
  const items =
    "keys" in body
      ? body.keys.map((key) => keyItem(key, context))
      : body.messages.map((message) => messageItem(message, context));
  const pager =
    "keys" in body
      ? pageButtons("page", body.paging, plural(body.paging.matches, noun))
      : [
          step("back", "Previous", starts.length > 1 && "back"),
          step("from", "Next", body.next !== null && `${body.next}`),
          el("span.muted", filter ? "Oldest first" : "Newest first"),
        ];
  return [...(items.length > 0 ? items : [el("p.empty.muted", `No ${noun}s found.`)]), el("nav.toolbar.pages", pager)];
}

function render() {
  const isOn = place?.stream.can_browse;
  const isLocked = !!answer && "needsToken" in answer;
  byId("unlock").hidden = !isOn || !isLocked;
  byId("unlock-rejected").hidden = !wasRejected;
  byId("search").hidden = !isOn || isLocked;
  if (!place || isLocked) return show("found");
  if (!isOn) {
    const flag = el("code", "--console-messages");
    return show("found", el("p.empty.muted", "Messages and keys are hidden. Nodes started with ", flag, " show them."));
  }
  if (answer && "failure" in answer && answer.failure === "HTTP 404") {
    const advice = "kubectl headwater console does not relay messages. Use a port-forward to a node's HTTP port.";
    return show("found", el("p.empty.muted", advice));
  }
  show("found", answer && "body" in answer ? list(answer.body, place.stream) : placeholder(answer));
}

async function load(page = "") {
  const own = (opened = new Map());
  answer = undefined;
  render();
  if (!place?.stream.can_browse) return;
  const subjects = { stream: filter, kv: filter && `$KV.*.${filter}`, objects: "$O.*.M.>" };
  const result = await (place.tab === "keys"
    ? get("keys", { stream: place.name, subject: subjects[place.stream.kind], page })
    : get("messages", { stream: place.name, subject: filter, from: starts.at(-1) ?? "" }));
  if (own !== opened) return;
  [answer, wasRejected] = [result, "needsToken" in result && hasToken()];
  render();
}

function search() {
  [filter, starts] = [field("subject").value.trim(), [field("from").value]];
  load();
}

/** @param {number} seq */
async function toggle(seq) {
  const own = opened;
  if (!place || own.delete(seq)) return render();
  own.set(seq, undefined);
  render();
  const result = await get("messages", { stream: place.name, seq: `${seq}` });
  if ("needsToken" in result) return load();
  if (own.has(seq)) own.set(seq, result);
  render();
}

/** Reads only if `next` is another list than the one on screen. @param {Place} next */
export function browse(next) {
  const identity = () => place && `${place.tab} ${place.stream.can_browse} ${place.name}`;
  const before = identity();
  place = next;
  byId("browser").hidden = !place;
  if (identity() === before) return;
  const kind = place?.tab === "keys" ? place.stream.kind : null;
  field("subject").hidden = kind === "objects";
  field("subject").setAttribute("placeholder", kind === "kv" ? "Key, such as users.*" : "Subject, such as orders.>");
  field("from").hidden = kind !== null;
  [field("subject").value, field("from").value, nextFilter] = [nextFilter, "", ""];
  search();
}

onAction("browser", (action, value) => {
  if (action === "open") return toggle(Number(value));
  if (action === "page") return load(value);
  if (action === "history") {
    nextFilter = value;
    location.hash = `${new URLSearchParams({ stream: place?.name ?? "", tab: "messages" })}`;
    return;
  }
  starts = action === "from" ? [...starts, value] : starts.slice(0, -1);
  return load();
});
byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  search();
});
byId("unlock").addEventListener("submit", (event) => {
  event.preventDefault();
  setToken(field("unlock-token").value);
  field("unlock-token").value = "";
  search();
});
