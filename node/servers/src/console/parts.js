// Parts that several pages show.
import { age, bytes, clock, count, number, short } from './format.js';
import { html } from './html.js';
import { icon } from './icons.js';
import { link, may, state } from './state.js';

/** Number of rows on a page of a list that the API returns whole. */
const ROWS = 100;

/** @type {Record<string, string>} Names of the classes of pins. */
export const CLASS = { replicated: 'Complete', under_replicated: 'Missing a copy', unavailable: 'Unavailable', pending: 'Being fetched' };
/** @type {Record<string, string>} Styles of classes and severities. */
export const LEVEL = { under_replicated: 'warn', unavailable: 'bad', critical: 'bad', warning: 'warn', info: 'info' };

/** @type {(level: string) => Html | ''} */
export const mark = (level) => level && html`<i class="mark ${level}"></i>`;
/** @type {(href: string, label: unknown) => Html} */
export const go = (href, label) => html`<a class="button" href="${href}">${label}</a>`;
/** @type {(url: string | null | undefined, label: unknown, style?: string) => Html | false} Links to a gateway in a new tab. */
export const outside = (url, label, style = '') =>
  /^https?:\/\//i.test(url ?? '') && html`<a class="${style}" href="${url}" target="_blank" rel="noreferrer">${label}</a>`;
/** @type {(value: string, shown?: unknown, name?: string) => Html} */
export const copyable = (value, shown = value, name = short(value)) => html`<code>${shown}</code>
  <button type="button" class="plain copy" data-do="copy" data-value="${value}" aria-label="Copy ${name}">Copy</button>`;

/** Names of the actions that remove or stop something. */
const DESTRUCTIVE = /^(allow|empty|forget|remove|revoke|suspend|unpin)/;
/**
 * Returns a button that changes something, or nothing if the token lacks the scope. `of` names the row for screen readers.
 * @type {(name: string, label: string, value?: string, scope?: Scope, of?: string) => Html | false}
 */
export const act = (name, label, value = '', scope = 'pin', of = '') => may(scope)
  && html`<button class="write ${DESTRUCTIVE.test(name) && 'destructive'}" data-do="${name}" data-value="${value}"${of && html` aria-label="${label.replace('…', '')} ${of}"`}>${label}</button>`;
/** @type {(...buttons: unknown[]) => Html} */
export const buttons = (...all) => html`<div class="actions">${all}</div>`;
/** @type {(title: unknown, text: unknown, ...buttons: unknown[]) => Html} */
export const heading = (title, text, ...all) => html`<section class="heading"><div><h1>${title}</h1><p>${text}</p></div>${buttons(all)}</section>`;
/** @type {(title: string, text?: unknown) => Html} */
export const empty = (title, text = '') => html`<div class="empty"><h2>${title}</h2>${text && html`<p>${text}</p>`}</div>`;
/** @type {(now: string | undefined, list: string[][]) => Html[]} */
export const options = (now, list) => list.map(([value, label]) => html`<option value="${value}"${value === now && html` selected`}>${label}</option>`);
/** @type {(list: (unknown[] | false)[]) => Html} */
export const facts = (list) => html`<dl>${list.map((fact) => fact && html`<dt>${fact[0]}</dt><dd>${fact[1]}</dd>`)}</dl>`;
/** @type {(texts: string[], total?: number) => Html} */
export const firstOf = (texts, total = texts.length) => html`<ul class="names">${texts.slice(0, 5).map((text) => html`<li>${text}</li>`)}${
  total > 5 && html`<li>and ${number(total - 5)} more</li>`}</ul>`;

export const ACTIONS = html`<span class="unseen">Actions</span>`;
/**
 * Returns a table that stays one for screen readers where the style shows its rows as blocks. `.cards` repeats the heads in those blocks.
 * @type {(style: string, heads: unknown[], rows: unknown[][]) => Html}
 */
export const table = (style, heads, rows) => html`<table role="table" class="${style}">
  <thead role="rowgroup"><tr role="row">${heads.map((head) => html`<th role="columnheader">${head}</th>`)}</tr></thead>
  <tbody role="rowgroup">${rows.map((cells) => html`<tr role="row">${cells.map((cell, i) =>
    html`<td role="cell"${i > 0 && typeof heads[i] === 'string' && html` data-head="${heads[i]}"`}>${cell}</td>`)}</tr>`)}</tbody></table>`;

/** @type {(...links: unknown[]) => Html | false} */
export const pages = (...links) => links.some(Boolean) && html`<nav class="pages" aria-label="Pages">${links.filter(Boolean)}</nav>`;

/**
 * Shows one page of a list that the API returns whole. A long list gets a search field.
 * @template T
 * @param {string} page
 * @param {Query} query
 * @param {T[]} items
 * @param {(item: T) => string} textOf
 * @param {(items: T[]) => Html} show
 */
export function searchable(page, { q = '', from }, items, textOf, show) {
  const found = items.filter((item) => textOf(item).toLowerCase().includes(q.trim().toLowerCase()));
  const start = Number(from) > 0 && Number(from) < found.length ? Number(from) : 0;
  return html`${(items.length > 10 || q) && html`<form class="filters" role="search">
      <input type="search" name="q" value="${q}" placeholder="Search" aria-label="Search"><span class="quiet" role="status">${number(found.length)} of ${number(items.length)}</span></form>`}
    ${found.length ? show(found.slice(start, start + ROWS)) : empty('No matches')}
    ${pages(start > 0 && go(link(page, { q, from: Math.max(start - ROWS, 0) }), 'Back'), start + ROWS < found.length && go(link(page, { q, from: start + ROWS }), 'More'))}`;
}

// Peers

/** @param {string} id */
export const peerOf = (id) => state.cluster.peers.find((peer) => peer.id === id);
/** @param {string} id */
export const peerName = (id) => peerOf(id)?.name || short(id);
/** @param {string} id */
export const peerLink = (id) => html`<a href="${link(`peer/${id}`)}">${peerName(id)}</a>`;
/** @param {string | undefined} now */
export const peerOptions = (now) => options(now, [['', 'Any peer'], ...state.cluster.peers.map(({ id }) => [id, peerName(id)])]);
/** @type {(peer: Peer, word: string) => boolean} */
export const is = (peer, word) => peer.state.includes(word);

/** @param {Peer} peer */
export function peerState(peer) {
  // Pins that every peer holds do not have to move.
  const left = count(state.cluster.repair?.peers.find((other) => other.peer === peer.id)?.pins ?? peer.pins, 'pin');
  const trouble = is(peer, 'down') ? `Down${peer.down_since ? ` for ${age(peer.down_since)}` : ''}`
    : is(peer, 'removing') ? `Leaving, ${left} left`
      : is(peer, 'draining') ? `Draining, ${left} left`
        : is(peer, 'cordoned') ? `Cordoned${peer.cordoned_until ? ` until ${clock(peer.cordoned_until)}` : ''}` : is(peer, 'unknown') && 'Unknown';
  return trouble ? html`<b class="warn">${trouble}</b>` : 'Up';
}

/** @param {Peer} peer */
export function disk({ total_bytes: total, free_bytes: free }) {
  if (free === null) return html`<span class="quiet">Unknown</span>`;
  if (!total) return `${bytes(free)} free`;
  return html`<span class="disk ${free < 0.05 * total ? 'bad' : free < 0.1 * total && 'warn'}">
    <progress aria-hidden="true" max="${total}" value="${total - free}"></progress><span>${bytes(free)} free <small>of ${bytes(total)}</small></span></span>`;
}

// Content

/** @param {Pick<ListedPin, 'cid' | 'name' | 'owner'>} pin */
export function pinLink({ cid, name, owner }) {
  const shown = name || owner?.name || '';
  return html`${icon(shown)}<a href="${link(`pin/${cid}`)}">${shown || 'No name'}</a>${owner && html` <small>of ${owner.tenant}</small>`}`;
}

/**
 * Shows the pin or the other name that a site, a version or a name points to.
 * @param {Target} content
 */
export function targetLink({ target, unpinned, denied }) {
  const [, kind, root, ...path] = target.split('/'), below = path.map((name) => `/${name}`);
  const fault = (denied || unpinned) && html` <b class="warn">${denied ? 'Denied' : 'Not pinned'}</b>`;
  if (kind === 'ipns') return html`Same as ${root.includes('.') ? root : short(root)}${below}${fault}`;
  return fault ? html`${copyable(root, short(root))}${fault}` : html`<a href="${link(`pin/${root}`)}"><code>${short(root)}${below}</code></a>`;
}

/**
 * Returns the address of content at the gateway, or nothing without a gateway.
 * @param {string} path `/ipfs/CID/…` or `/ipns/NAME`, without escapes.
 * @param {string} [filename] Name for downloads of a file that is in no directory.
 */
export function gatewayUrl(path, filename) {
  // At localhost, the gateway gives each root its own origin. Absolute paths in pages then work.
  const gateway = state.cluster.gateway?.replace(/^http:\/\/(127\.0\.0\.1|\[::1\])(?=[:/]|$)/, 'http://localhost').replace(/\/$/, '');
  return gateway && `${gateway}${escapePath(path)}${filename ? `?${new URLSearchParams({ filename })}` : ''}`;
}
/** @param {string} path */
const escapePath = (path) => path.split('/').map(encodeURIComponent).join('/');

/** @type {(path: string, filename?: string) => Html} */
export const copyLink = (path, filename) =>
  html`<button data-do="copy" data-value="${gatewayUrl(path, filename) || escapePath(path).replace(/^\/(\w+)\//, '$1://')}">Copy link</button>`;

/**
 * Shows one mark for each peer that should have a copy, then the same in words.
 * @param {Pick<ListedPin, 'peer_map' | 'class'>} pin
 */
export function copies(pin) {
  const all = Object.entries(pin.peer_map).map(([id, copy]) => ({ ...copy, id })).filter(({ status }) => status !== 'remote');
  const root = all.find(({ status }) => status === 'sharded');
  if (root) return root.error ? html`<span class="${LEVEL[pin.class ?? ''] ?? 'quiet'}">In shards: ${(CLASS[pin.class ?? ''] ?? 'Not checked').toLowerCase()}${pin.class === 'replicated' && ', but in doubt'}</span>` : 'In shards';
  /** @param {(copy: Copy) => boolean} test */
  const first = (test) => all.filter(test).map(({ id, peername }) => peerOf(id)?.name || peername || short(id))[0];
  const failed = first(({ status, attempt_count: attempts }) => status === 'pin_error' || (Boolean(attempts) && ['pinning', 'pin_queued'].includes(status)));
  const coming = first(({ status }) => status === 'pinning'), down = first(({ status }) => status === 'cluster_error');
  const marks = all.map(({ status }) => ({ pinned: 'there', pinning: 'coming' }[status] ?? '')).sort().reverse();
  const there = marks.filter((style) => style === 'there').length;
  const why = failed ? `fails on ${failed}` : coming ? `${there ? 'copying to' : 'being fetched by'} ${coming}`
    : down ? `${down} does not respond` : there < all.length && 'waiting';
  return html`<span class="copies ${failed ? 'bad' : LEVEL[pin.class ?? ''] ?? (pin.class === 'pending' && 'quiet')}">
    ${all.length <= 5 && html`<span class="marks" aria-hidden="true">${marks.map((style) => html`<i class="${style}"></i>`)}</span>`}
    <span>${there ? count(there, 'copy', 'copies') : 'No copy'}${why && `, ${why}`}</span></span>`;
}

/** Field for the copies of an upload. The operator sets those of a tenant. */
export const copiesField = () => !state.cluster.tenant
  && html`<label>Copies<input name="copies" type="number" min="1" max="${state.cluster.peers.length}" placeholder="Default"></label>`;
