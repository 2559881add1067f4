// Page "Files", and the content on the page of a pin.
//
// Content loads beside the page, because the peer may have to fetch it. Content never changes, so refreshes reuse it until the address changes.
import * as api from './api.js';
import { ask, errorText, notify, notifyProgress } from './dialog.js';
import { bytes, number, short, wrapping } from './format.js';
import { html, valuesOf } from './html.js';
import { asFailure } from './http.js';
import { icon } from './icons.js';
import { buttons, copyLink, copyable, gatewayUrl, go, outside, pages, table } from './parts.js';
import { link, refresh, route } from './state.js';
import { drawImage, forgetMedia, showFile } from './viewer.js';

/** Numbers of entries on a page of a directory, and on the page of a pin. */
const ROWS = 200, PIN_ROWS = 10;
/** The browser keeps a whole download before it saves the file. */
const DOWNLOAD_BYTES_MAX = 1e9;

/** @typedef {{cid: string, path: string, name: string, skip: number, rows: number}} Place `path` is below the CID. `name` is that of the pin. */
/** @type {{key: string, place: Place, stop: AbortController, entry?: Entry, content?: Html} | null} */
let current = null;

/** Ends the reads of the former page. */
export function forgetContent() {
  current?.stop.abort();
  current = null;
  forgetMedia();
}

/** @param {Place} place */
const contentPath = ({ cid, path }) => `/ipfs/${cid}${path && `/${path}`}`;
/** @type {(place: Place, path: string, skip?: number) => string} */
const linkTo = ({ cid, name }, path, skip) => link(`files/${cid}`, { path, skip, name });
/** @type {(place: Place, name: string) => string} */
const linkBelow = (place, name) => linkTo(place, place.path ? `${place.path}/${name}` : name);
/** @param {Place} place */
const titleOf = ({ cid, path, name }) => path.split('/').at(-1) || name || short(cid);

/** @type {(place: Place, signal: AbortSignal) => Promise<Html>} */
async function showDirectory(place, signal) {
  const { skip, rows, path } = place, found = await api.list(contentPath(place), skip, ROWS + 1, signal), isWhole = !skip && found.length <= ROWS;
  if (!found.length) return html`<p class="viewer quiet">This directory is empty.</p>`;
  // The peer lists a large directory in the order of its hashes, so only a whole list can be sorted.
  if (isWhole) found.sort((a, b) => Number(b.type === 'directory') - Number(a.type === 'directory') || a.name.localeCompare(b.name, 'en', { numeric: true }));
  const list = table('files', ['Name', 'CID', 'Size'], found.slice(0, rows).map(({ name, cid, type, size }) => [
    html`${icon(type === 'directory' ? '/' : name)}<a class="${type}" href="${linkBelow(place, name)}">${name || 'No name'}${type === 'directory' && '/'}</a>`, cid && copyable(cid, short(cid)),
    type === 'file' ? bytes(size) : type === 'symlink' && 'Link']));
  if (rows < ROWS) return html`${list}${found.length > rows && buttons(go(linkTo(place, path), 'Show all files'))}`;
  return html`${!isWhole && html`<form class="inline" data-do="openEntry"><input name="entry" required aria-label="Exact name" placeholder="Exact name"><button>Open</button>
      <span class="quiet">Entries ${number(skip + 1)} to ${number(skip + Math.min(found.length, ROWS))}</span></form>`}${list}
    ${pages(skip > 0 && go(linkTo(place, path, Math.max(skip - ROWS, 0)), 'Back'), found.length > ROWS && go(linkTo(place, path, skip + ROWS), 'More'))}`;
}

/** @param {NonNullable<typeof current>} loading */
async function load(loading) {
  const { place, stop: { signal } } = loading;
  try {
    const entry = loading.entry = await api.stat(contentPath(place), signal);
    loading.content = entry.type === 'directory' ? await showDirectory(place, signal)
      : entry.type === 'file' ? await showFile(contentPath(place), titleOf(place), entry.size, signal)
        : html`<p class="viewer">Symbolic link to <code>${entry.target}</code></p>`;
  } catch (error) {
    loading.content = asFailure(error).status === 400 && !place.path ? html`<p class="viewer quiet">This content is neither a file nor a directory.</p>`
      : html`<div class="viewer"><p class="bad" role="alert">${errorText(error)}</p>${buttons(html`<button data-do="reload">Try again</button>`)}</div>`;
  }
  if (!signal.aborted) refresh();
}

/** @type {(place: Place) => {entry?: Entry, content: Html}} Returns the parts that have arrived. */
function contentAt(place) {
  const key = JSON.stringify(place);
  if (current?.key !== key) {
    forgetContent();
    load(current = { key, place, stop: new AbortController() });
  }
  return { entry: current.entry, content: current.content ?? html`<p class="viewer quiet" aria-busy="true">Loading…</p>` };
}

/** @param {Entry | undefined} entry */
const downloadButton = (entry) => entry?.type === 'file' && html`<button data-do="download">Download</button>`;

/** @type {(cid: string, name: string) => Html} Shows the root of a pin. */
export function contentSection(cid, name) {
  // A slow view must not end the reads of the page that the user has opened since.
  if (route().name !== 'pin' || route().id !== cid) return html``;
  const { entry, content } = contentAt({ cid, name, path: '', skip: 0, rows: PIN_ROWS });
  return html`<section class="content"><div class="bar"><h2>Content</h2>${downloadButton(entry)}</div>${content}</section>`;
}

/** @type {View} */
export async function view(cid, { path = '', name = '', skip }) {
  const names = path.split('/').filter(Boolean), place = { cid, name, path: names.join('/'), skip: Math.max(Number(skip) || 0, 0), rows: ROWS };
  const { entry, content } = contentAt(place), title = titleOf(place), filename = names.length ? '' : name;
  const parents = names.map((_, i) => html`<li><a href="${linkTo(place, names.slice(0, i).join('/'))}">${names[i - 1] ?? 'Files'}</a></li>`);
  return [title, html`<section class="verdict"><nav aria-label="Path"><ol class="path"><li><a href="${link(`pin/${cid}`)}">${name || short(cid)}</a></li>${parents}</ol></nav>
      <h1><span>${names.length ? wrapping(title) : 'Files'}</span></h1>
      <p>${entry?.type === 'file' && `${bytes(entry.size)} · `}${entry?.cid ? copyable(entry.cid) : '\u00a0'}</p>
      ${buttons(outside(gatewayUrl(contentPath(place), filename), 'Open in gateway', 'button'), copyLink(contentPath(place), filename), downloadButton(entry))}</section>
    <section class="content">${content}</section>`, drawImage];
}

/** @type {Actions} */
export const actions = {
  reload: forgetContent,
  openEntry(_, form) { if (current) location.hash = linkBelow(current.place, valuesOf(form).entry); },
  async download() {
    if (!current?.entry) return;
    const { place, entry: { size, cid } } = current, name = place.path || place.name ? titleOf(place) : place.cid;
    if (size > DOWNLOAD_BYTES_MAX) {
      const gateway = outside(gatewayUrl(contentPath(place), name), 'the gateway');
      await ask({
        title: 'This file is too large for the console',
        content: html`<p>The console downloads at most ${bytes(DOWNLOAD_BYTES_MAX)}. Use ${gateway && html`${gateway} or `}this command:</p>
          <p>${copyable(`ipfs-cluster-ctl get ${cid ?? place.cid}`)}</p>`,
      });
      return;
    }
    // The download continues on other pages.
    const stop = new AbortController(), showProgress = notifyProgress(`Downloading ${name}`, () => stop.abort());
    const file = await api.read(contentPath(place), size, true, stop.signal, showProgress).catch((error) => { if (!stop.signal.aborted) throw error; });
    if (!file) return notify('Download canceled.');
    const href = URL.createObjectURL(file);
    Object.assign(document.createElement('a'), { href, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
    notify(`${name} downloaded.`);
  },
};
