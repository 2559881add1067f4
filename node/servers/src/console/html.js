// Builds markup and puts it into the document. Names, metadata and errors come from strangers, so `html` escapes each value.

/** Markup that is safe to insert. */
export class Html {
  /** @param {string} markup */
  constructor(markup) { this.markup = markup; }
}

/** @type {(value: unknown) => string} */
const markupOf = (value) => value instanceof Html ? value.markup : Array.isArray(value) ? value.map(markupOf).join('')
  : value === null || value === undefined || value === false ? '' : String(value).replace(/[&<>"']/g, (c) => `&#${c.charCodeAt(0)};`);

/**
 * Joins a template with its escaped values. `null`, `undefined` and `false` are empty. Attributes need quotes.
 * @type {(strings: TemplateStringsArray, ...values: unknown[]) => Html}
 */
export const html = (strings, ...values) => new Html(strings.map((string, i) => string + markupOf(values[i])).join(''));

/**
 * Returns an element that must exist.
 * @param {string} selector
 * @param {ParentNode} inside
 */
export const $ = (selector, inside = document) => /** @type {HTMLElement} */ (inside.querySelector(selector));

/** @type {(form: HTMLElement) => Record<string, string>} */
export const valuesOf = (form) =>
  Object.fromEntries([...new FormData(/** @type {HTMLFormElement} */ (form))].map(([name, value]) => [name, String(value)]));

/**
 * Changes `old` into `now` but keeps its nodes, so that a refresh moves neither focus nor selection.
 * @param {Element} old
 * @param {Element} now
 */
function morph(old, now) {
  for (const { name } of [...old.attributes]) if (!now.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of now.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const before = [...old.childNodes], after = [...now.childNodes], { value, checked } = /** @type {HTMLInputElement} */ (now);
  after.forEach((node, i) => {
    const there = before[i];
    if (!there) old.append(node);
    else if (there.nodeName !== node.nodeName) there.replaceWith(node);
    else if (there instanceof Element && node instanceof Element) morph(there, node);
    else if (there.nodeValue !== node.nodeValue) there.nodeValue = node.nodeValue;
  });
  before.slice(after.length).forEach((node) => node.remove());
  if (!(old instanceof HTMLInputElement || old instanceof HTMLSelectElement)) return;
  if (old.matches('[data-do=select]')) Object.assign(old, { checked });
  // Filters follow the address, unless the user is typing. Other fields keep their text.
  else if (old.closest('.filters') && old !== document.activeElement) old.value = value;
}

/** Characters that are invisible or turn the direction. Emoji and some scripts need the joiners and the tags. */
const UNSEEN = /(?![\t\n\r\u{e0020}-\u{e007f}]|\p{Join_Control})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/**
 * Shows the codes of characters with which a name could pose as another, and cuts towers of accents.
 * @param {string} text
 */
export const revealed = (text) => text.replace(/(\p{M}{6})\p{M}+/gu, '$1…')
  .replace(UNSEEN, (c) => `‹U+${c.codePointAt(0)?.toString(16).toUpperCase().padStart(4, '0')}›`);

/**
 * Replaces the content of an element.
 * @param {Element} element
 * @param {unknown} content
 */
export function fill(element, content) {
  const next = /** @type {Element} */ (element.cloneNode(false));
  next.innerHTML = markupOf(content);
  for (const texts = document.createTreeWalker(next, NodeFilter.SHOW_TEXT); texts.nextNode();) {
    if (texts.currentNode.parentElement?.localName !== 'textarea') texts.currentNode.nodeValue = revealed(texts.currentNode.nodeValue ?? '');
  }
  morph(element, next);
}
