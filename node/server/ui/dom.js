// Builds and updates elements. Strings only ever become text or attribute values.

/** @typedef {Node | string | false | null | undefined} Child */

/**
 * @param {string} selector A tag and its classes, as in `p.note.bad`.
 * @param {...(Child | Child[])} children
 */
export function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag || "div");
  element.classList.add(...classes);
  for (const child of children.flat()) if (child) element.append(child);
  return element;
}

/** @param {HTMLElement} element @param {Record<string, string>} attributes */
export function attrs(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

/**
 * An empty element that the style sheet sizes or places by `--at`.
 * @param {string} selector @param {number} fraction
 */
export function mark(selector, fraction) {
  const element = el(selector);
  element.style.setProperty("--at", `${(100 * Math.min(Math.max(fraction || 0, 0), 1)).toFixed(1)}%`);
  return element;
}

/** A button for `onAction`. @param {string} selector @param {string} action @param {string} value @param {string} label */
export const button = (selector, action, value, label) =>
  attrs(el(selector, label), { "data-action": action, "data-value": value });

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** Handles the buttons in an element. @param {string} id @param {(action: string, value: string) => unknown} handle */
export function onAction(id, handle) {
  byId(id).addEventListener("click", (event) => {
    if (!(event.target instanceof HTMLButtonElement) || !event.target.dataset.action) return;
    event.stopPropagation();
    handle(event.target.dataset.action, event.target.dataset.value ?? "");
  });
}

/** @param {string} id */
export const field = (id) => /** @type {HTMLInputElement | HTMLSelectElement} */ (byId(id));

/**
 * Updates an element's content in place, which preserves focus, selected text and transitions.
 * @param {string} id @param {...(Child | Child[])} children
 */
export function show(id, ...children) {
  patchChildren(byId(id), el("div", ...children));
}

/** @param {HTMLElement} live @param {HTMLElement} next */
function patchChildren(live, next) {
  const children = [...next.childNodes];
  while (live.childNodes.length > children.length) live.lastChild?.remove();
  children.forEach((child, at) => {
    const old = live.childNodes[at];
    if (!old) live.append(child);
    else if (!old.isEqualNode(child)) patch(old, child);
  });
}

/** @param {ChildNode} live @param {ChildNode} next */
function patch(live, next) {
  const areElements = live instanceof HTMLElement && next instanceof HTMLElement;
  if (!areElements || live.tagName !== next.tagName || live.dataset.key !== next.dataset.key) {
    return live.replaceWith(next);
  }
  for (const name of live.getAttributeNames()) if (!next.hasAttribute(name)) live.removeAttribute(name);
  for (const { name, value } of next.attributes) {
    // The content security policy forbids the attribute, but not the object model.
    if (name === "style") live.style.cssText = value;
    else live.setAttribute(name, value);
  }
  patchChildren(live, next);
}
