// Page "Pins": search, order and selection. The page holds one page of pins, however many the cluster has.
import * as api from './api.js';
import { notify } from './dialog.js';
import { bytes, count, number, short, time } from './format.js';
import { html } from './html.js';
import { CLASS, act, copies, copyable, go, options, pages, peerOf, peerOptions, pinLink, table } from './parts.js';
import { keep, link, may, route, state } from './state.js';

const ROWS = 50, SELECTED_MAX = 10_000;
/** Maximum number of pins that the browser sorts, if the peer has no index for an order. */
const SORTED_MAX = 1000;
const ORDERS = [['', 'Newest first'], ['oldest', 'Oldest first'], ['name', 'By name'], ['size', 'Largest first']];

/** @type {Map<string, {name?: string}>} Selected pins, by CID. */
export const selected = new Map();
/** @type {Map<string, string | undefined>} Cursor of the page before each page. */
const previous = new Map();
/** @type {ListedPin[]} */
let shown = [];

/** @type {(order: string | undefined) => ((a: ListedPin, b: ListedPin) => number) | null} Returns the comparison for an order that the peer lacks. */
const localOrder = (order) => order === 'size' ? (a, b) => (b.size ?? 0) - (a.size ?? 0)
  : order === 'name' && (state.cluster.tenant || route().query.tenant) ? (a, b) => a.name.localeCompare(b.name) : null;

/** @type {(query: Query, total: number | null | undefined) => Promise<api.PinPage & {isUnsorted?: boolean}>} */
async function load(query, total) {
  const compare = localOrder(query.order), unordered = { ...query, order: '' }, offset = query.cursor?.match(/^row\.(\d+)$/)?.[1];
  if (!compare) return api.pins(query, ROWS);
  const all = (offset || !query.cursor) && (total ?? 0) <= SORTED_MAX && await api.pins({ ...unordered, cursor: '' }, SORTED_MAX + 1);
  if (!all || all.cursor || all.pins.length > SORTED_MAX) return { ...await api.pins(offset ? { ...unordered, cursor: '' } : unordered, ROWS), isUnsorted: true };
  const start = Number(offset ?? 0), end = start + ROWS;
  return { pins: all.pins.sort(compare).slice(start, end), cursor: end < all.pins.length ? `row.${end}` : '' };
}

/** @type {(label: string, cid: string, isChecked: boolean) => Html} */
const box = (label, cid, isChecked) => html`<input type="checkbox" aria-label="${label}" data-do="select" data-value="${cid}"${isChecked && html` checked`}>`;

/** @type {View} */
export async function view(_, query) {
  const { q, show, peer, order } = query, { tenant, pins: classes } = state.cluster;
  const total = q || query.tenant || (show && peer) ? null : peer ? peerOf(peer)?.pins : classes?.[show || 'total'];
  const [{ pins, cursor, isUnsorted }, tenants] = await Promise.all([load(query, total), !tenant && may('admin') ? api.tenants() : []]);
  shown = pins;
  if (cursor) keep(previous, cursor, query.cursor);
  /** @type {(next: string | undefined, label: string) => Html} */
  const to = (next, label) => go(link('pins', { ...query, cursor: next }), label);
  const rows = pins.map((pin) => [box(`Select ${pin.name || pin.cid}`, pin.cid, selected.has(pin.cid)), pinLink(pin),
    copyable(pin.cid, short(pin.cid)), copies(pin), pin.size ? bytes(pin.size) : '', time(pin.created)]);
  const all = html`${box('Select all', '', pins.every((pin) => selected.has(pin.cid)))}`;
  const none = cursor ? html`<h2>Nothing found so far</h2>${to(cursor, 'Continue search')}` : query.cursor ? html`<h2>No more pins</h2>`
    : q || show || peer || query.tenant ? html`<h2>No matching pins</h2>${go('#/pins', 'Show all pins')}`
      : html`<h2>Nothing is pinned yet</h2>${may('pin') && html`<p>Drop files here, or add the CIDs of content that is on IPFS.</p>`}${act('add', 'Add files…')}`;
  return ['Pins', html`<h1 class="unseen">Pins</h1>
    <form class="filters" role="search">
      <input type="search" name="q" value="${q}" placeholder="Name, start of a CID, or key=value" aria-label="Search" aria-keyshortcuts="Control+K">
      <select name="show" aria-label="Status">${options(show, [['', 'All pins'], ...Object.entries(CLASS), ['failing', 'Failing']])}</select>
      ${!tenant && html`<select name="peer" aria-label="Peer">${peerOptions(peer)}</select>`}
      ${tenants.length > 0 && html`<select name="tenant" aria-label="Tenant">${options(query.tenant, [['', 'Any owner'], ...tenants.map(({ name }) => [name, name])])}</select>`}
      <select name="order" aria-label="Order">${options(order, ORDERS)}</select>
      <span class="quiet" role="status">${isUnsorted ? `Newest first: this order needs a search with at most ${number(SORTED_MAX)} pins.`
        : order === 'name' && !localOrder(order) && !q ? 'This order omits pins without a name.' : typeof total === 'number' && count(total, 'pin')}</span></form>
    ${rows.length ? table('pins', [all, 'Name', 'CID', 'Copies', 'Size', 'Pinned'], rows) : html`<div class="empty">${none}</div>`}
    ${pages(query.cursor && to(previous.get(query.cursor), 'Back'), rows.length > 0 && cursor && to(cursor, 'More'))}
    ${selected.size > 0 && html`<div class="selected" role="region" aria-label="Selected pins"><b>${count(selected.size, 'pin')} selected</b>
      ${!tenant && act('retry', 'Retry')}${act('unpin', 'Unpin…')}<button class="plain" data-do="clear">Clear</button></div>`}`];
}

/** Selects all pins that match the filters, and no others. */
async function selectAll() {
  selected.clear();
  const { query } = state.shown, order = localOrder(query.order) ? '' : query.order;
  for (let cursor = ''; ;) {
    const page = await api.pins({ ...query, order, cursor }, 1000);
    for (const { cid, name } of page.pins) selected.set(cid, { name });
    ({ cursor } = page);
    if (!cursor) return;
    if (selected.size >= SELECTED_MAX) return notify(`Only the first ${number(selected.size)} pins are selected.`);
  }
}

/** @type {Actions} */
export const actions = {
  select(cid, element) {
    if (!element.matches(':checked')) return cid ? selected.delete(cid) : selected.clear();
    return cid ? selected.set(cid, shown.find((pin) => pin.cid === cid) ?? {}) : selectAll();
  },
  clear: () => selected.clear(),
};
