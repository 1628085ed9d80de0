// The page of one stream or bucket.

import { KEY_NOUNS, browse } from "./browser.js";
import { consumerList } from "./consumers.js";
import { attrs, byId, el, show } from "./dom.js";
import { exact, visible } from "./format.js";
import { heldNotes, kindBadges, shownName, streamFacts, takesDeadLetters } from "./settings.js";
import { link, placeholder } from "./widgets.js";

/** @param {string} name @param {Stream} stream @param {string} chosen */
function tabs(name, { kind, consumers }, chosen) {
  const keys = `${KEY_NOUNS[kind].replace(/^./, (first) => first.toUpperCase())}s`;
  const labels = { "": `Consumers ${exact(consumers)}`, keys, messages: kind === "kv" ? "Revisions" : "Messages" };
  return Object.entries(labels).map(([tab, label]) => {
    const anchor = link("a.tab", tab ? { stream: name, tab } : { stream: name }, label);
    return attrs(anchor, { "aria-current": `${tab === chosen}` });
  });
}

/**
 * The browser stays as it is while the stream has no leader.
 * @param {string} name @param {string} tab
 * @param {Answer<Stream> | undefined} answer @param {Answer<Consumers> | undefined} consumers
 */
export function showStream(name, tab, answer, consumers) {
  const stream = answer && "body" in answer ? answer.body : null;
  byId("contents").hidden = !stream;
  if (!stream) return show("about", el("h2", visible(name)), placeholder(answer));
  const title = el(".title", el("h2", shownName(name, stream.kind)), kindBadges(stream.kind, takesDeadLetters(stream)));
  show("about", title, heldNotes(name, stream.held), streamFacts(name, stream));
  show("tabs", tabs(name, stream, tab));
  byId("consumer").hidden = tab !== "";
  show("consumers", tab === "" && consumerList(name, consumers));
  browse(tab ? { name, tab, stream } : null);
}
