// Page "Folders", and the page of a folder with its versions.
import * as api from './api.js';
import { bytes, count, number, time, wrapping } from './format.js';
import { html } from './html.js';
import { empty, go, heading, pages, searchable, table, targetLink } from './parts.js';
import { link, state } from './state.js';

/** Number of versions on a page. */
const ROWS = 20;
/** @type {[number, string][]} */
const UNITS = [[86400, 'day'], [3600, 'hour'], [60, 'minute']];

/** @param {Folder} folder */
function kept({ newest, retention: { count: versions, seconds } }) {
  if (newest.incomplete) return 'all until a complete version follows';
  const [length, unit] = UNITS.find(([length]) => (seconds ?? 0) % length === 0) ?? [1, 'second'];
  return [versions && `the newest ${number(versions)}`, seconds && `those of the last ${count(seconds / length, unit)}`].filter(Boolean).join(' and ') || 'all';
}

/** @param {Version} version */
const versionName = (version) => html`Version ${version.number}${version.incomplete && html` <b class="warn">Incomplete</b>`}`;

/** @param {Folder} folder */
function row(folder) {
  const { name, newest } = folder, tenant = state.cluster.tenant ? '' : folder.tenant ?? '';
  return [html`<b><a href="${link(`folder/${name}`, { tenant })}">${wrapping(name)}</a></b>${tenant && html` <small>of ${tenant}</small>`}`,
    versionName(newest), time(newest.deployed_at), newest.size ? bytes(newest.size) : '', number(folder.versions), kept(folder)];
}

/** @type {View} */
export async function view(_, query) {
  const folders = await api.folders();
  return ['Folders', html`${heading('Folders', 'Each version of a folder costs only its changes.')}
    ${folders.length ? html`<section>${searchable('folders', query, folders, (folder) => `${folder.name} ${folder.tenant ?? ''}`,
      (some) => table('cards', ['Name', 'Newest', 'Saved', 'Size', 'Versions', 'Keeps'], some.map(row)))}</section>`
    : empty('No folders yet', html`Run <code>ipfs-cluster-ctl folder save DIRECTORY NAME</code>.`)}`];
}

/** @param {Version} version */
const versionRow = (version) => [html`<b>${versionName(version)}</b>`, html`${time(version.deployed_at)}${version.by && html` <small>by ${version.by}</small>`}`,
  targetLink(version), ...[version.size, version.added ?? version.size].map((size) => size === null ? '' : bytes(size)), html`<bdi>${version.message}</bdi>`];

/** @type {View} */
export async function folderView(name, { before, tenant = '' }) {
  const folder = await api.folder(name, tenant), versions = await api.folderVersions(name, tenant, before, ROWS + 1), page = `folder/${name}`;
  return [name, html`<section class="verdict"><a href="#/folders">Folders</a><h1><span>${wrapping(name)}</span></h1>
      <p>It has ${count(folder.versions, 'version')}, and keeps ${kept(folder)}.</p></section>
    <section><h2>Versions</h2>${table('cards', ['Version', 'Saved', 'Content', 'Size', 'Added', 'Message'], versions.slice(0, ROWS).map(versionRow))}
      ${pages(before && go(link(page, { tenant }), 'Newest'), versions.length > ROWS && go(link(page, { tenant, before: versions[ROWS - 1].number }), 'Older'))}</section>`];
}
