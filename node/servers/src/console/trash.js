// Page "Trash", and the undo of removals on other pages.
import * as api from './api.js';
import { ask, isDialogOpen, notify } from './dialog.js';
import { bytes, clock, count, day, number, short, wrapping } from './format.js';
import { $, fill, html } from './html.js';
import { ACTIONS, act, buttons, copyable, empty, firstOf, go, heading, pages, table } from './parts.js';
import { link, refresh, state } from './state.js';

/** The API has no cursor for the trash, so "More" extends the list. */
const ROWS = 100, ROWS_MAX = 1000;

/** @type {Record<string, string>} */
const REASON = {
  unpin: 'Unpinned', prune: 'Pruned from its list', expiry: 'Expired', keep: 'Old version', update: 'Replaced by an update',
  site: 'Site or preview removed', folder: 'Folder or version removed', key: 'Key deleted', tenant: 'Tenant removed', interrupted: 'Write interrupted',
};
/** @type {Record<string, string>} */
const OWNER = {
  operator: 'Operator', list: 'List', site: 'Site', folder: 'Folder', name: 'Name', root: 'Sharded upload', upload: 'Upload', deployment: 'Deployment to',
  backup: 'Backup', request: 'Request', update: 'Update to',
};

/** @param {Owner} owner */
function ownerText({ kind, id = '', version, tenant }) {
  if (kind === 'tenant') return `Tenant ${tenant}`;
  if (kind === 'deployment' && id.includes('/')) return 'Upload of a folder';
  return `${OWNER[kind] ?? kind} ${['list', 'site', 'deployment'].includes(kind) ? id : short(id)}${version ? `, version ${version}` : ''}`;
}

/** @param {TrashEntry} entry */
const row = ({ cid, claim, size, removed_at: at, removed_by: by, reason }) => [
  claim.name ? html`<b>${wrapping(claim.name)}</b>` : html`<span class="quiet">No name</span>`, copyable(cid, short(cid)), size ? bytes(size) : '', ownerText(claim.owner),
  html`<time datetime="${at}">${day(at)}, ${clock(at)}</time>${by && html` <small>by ${by}</small>`}`, REASON[reason] ?? reason,
  buttons(act('restore', 'Restore', `${cid} ${at}`, 'pin', claim.name || short(cid)))];

/** @param {TrashInfo} info */
const total = (info) => `${count(info.rows, 'entry', 'entries')}${info.bytes ? `, ${bytes(info.bytes)}` : ''}`;

/** @type {View} */
export async function view(_, { q = '', all }) {
  const info = await api.trashInfo(), limit = all ? ROWS_MAX : ROWS;
  if (!info.enabled) {
    return ['Trash', html`${heading('Trash', 'Removals have no undo at present.')}${empty('The trash is not available yet', `All peers must run version 0.5.0 or later. ${
      state.cluster.tenant ? 'Ask the operator to upgrade them.' : 'Upgrade the older peers, and start those that are down.'}`)}`];
  }
  const entries = await api.trash(q, limit + 1), hasRows = entries.length > 0 || info.rows > 0;
  const lifetime = `Removed pins stay here for 7 days${state.cluster.tenant ? ', up to the size of your quota' : ''}. A garbage collection can delete their content earlier.`;
  return ['Trash', html`${heading('Trash', lifetime, hasRows && [act('restoreSince', 'Restore all since…'), act('emptyTrash', 'Empty trash…', '', 'admin')])}
    ${hasRows ? html`<section><form class="filters" role="search">
        <input type="search" name="q" value="${q}" placeholder="Name or whole CID" aria-label="Search"><span class="quiet" role="status">In the trash: ${total(info)}</span></form>
      ${entries.length ? table('cards trash', ['Name', 'CID', 'Size', 'Owner', 'Removed', 'Reason', ACTIONS], entries.slice(0, limit).map(row)) : empty('No matches')}
      ${entries.length > limit && (all ? html`<p class="quiet">These are the newest ${number(limit)} entries. Search for older ones, or use <code>ipfs-cluster-ctl trash ls</code>.</p>`
        : pages(go(link('trash', { q, all: true }), 'More')))}</section>` : empty('The trash is empty')}`];
}

/** @type {(info: TrashInfo, how: string) => Html} Tells how to undo a removal, or that it has no undo. */
export const undoText = ({ enabled }, how) => enabled ? html`<p>${how}</p>`
  : html`<p class="warn">This removal has no undo, because a peer is older than version 0.5.0, or was until seconds ago. Content that nobody else pins can be lost.</p>`;

/** @param {TrashReport} report */
const progressText = ({ rows }) => `${count(rows, 'entry', 'entries')} restored so far. Keep this tab open while the peers check the content.`;

/** @type {(report: TrashReport) => void} Shows the result of a restore. Missing content and errors stay until the user closes them. */
function showResult({ rows, stored, missing, missing_cids: cids, failed, errors, without_expiry: lasting, unknown_cids: unknown = [], incomplete, conflicts = [] }) {
  if (!rows && !failed) return notify('Nothing was restored: the trash has no such entries.', false, true);
  const summary = `${count(rows, 'entry', 'entries')} restored.${stored ? ` The content of ${count(stored, 'pin')} is stored.` : ''}${
    lasting ? ` ${count(lasting, 'pin')} had expired or had less than a minute left, and will not expire.` : ''}`;
  if (!missing && !failed && !unknown.length && !incomplete) return notify(summary, false, lasting > 0);
  const content = html`<p>${summary}</p>
    ${missing > 0 && html`<p><b class="bad">No peer has confirmed the content of ${count(missing, 'pin')}.</b> The peers keep searching. If you have the files, add them again.</p>${firstOf(cids, missing)}`}
    ${failed > 0 && html`<p><b class="bad">${count(failed, 'entry stays', 'entries stay')} in the trash:</b></p>${firstOf(errors, failed)}`}
    ${incomplete > 0 && html`<p><b class="bad">${count(incomplete, 'entry stays', 'entries stay')} in the trash with names or metadata that have not returned.</b> The command <code>ipfs-cluster-ctl --json trash ls</code> shows all of them.</p>${firstOf(conflicts, conflicts.length)}`}
    ${unknown.length > 0 && html`<p><b class="bad">${count(unknown.length, 'CID is', 'CIDs are')} not in the trash:</b></p>${firstOf(unknown, unknown.length)}`}`;
  // The user can have opened another dialog during the restore.
  if (isDialogOpen()) return notify(content, false, true);
  notify('');
  refresh();
  ask({ title: 'The restore is incomplete', content });
}

/** @type {(selection: api.TrashSelection) => Promise<void>} Restores entries, and tells which content is still there. */
export async function restore(selection) {
  notify('Restoring… Keep this tab open while the peers check the content.', false, true);
  showResult(await api.restoreTrash(selection));
}

/** @type {(at: string) => string} Returns the start of a minute as the value of a field for local times. */
const localMinute = (at) => new Date(Date.parse(at) - new Date(at).getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
const ignoresSearch = () => state.shown.query.q && html`<p class="warn">This includes the entries that your search hides.</p>`;

/** @type {Set<string>} Entries with a restore in flight. A double click would report that the entry is gone. */
const restoring = new Set();

/** @type {Actions} */
export const actions = {
  async restore(entry) {
    if (restoring.has(entry)) return;
    restoring.add(entry);
    // The trash can have several removals of one CID.
    const [cid, at] = entry.split(' ');
    await restore({ cids: [cid], since: at, until: at }).finally(() => restoring.delete(entry));
  },
  async restoreSince() {
    const [newest] = await api.trash('', 1);
    /** @type {TrashReport | undefined} */
    let result;
    await ask({
      title: 'Restore all since a time', label: 'Restore',
      content: html`<label>Removed since, in your local time<input name="since" type="datetime-local" required value="${newest && localMinute(newest.removed_at)}"></label>${ignoresSearch()}
        <p class="quiet">Expired pins return without an expiry. The content of sites, names and tenants returns as your own pins. A started restore continues after Cancel.</p>
        <p class="quiet progress"></p>`,
      async send({ since }) {
        const progress = $('dialog .progress');
        result = await api.restoreTrash({ since: new Date(since).toISOString() }, (report) => fill(progress, progressText(report)));
      },
    });
    if (result) showResult(result);
  },
  async emptyTrash() {
    const info = await api.trashInfo();
    await ask({
      title: 'Empty the trash?', label: 'Empty trash', danger: true,
      content: html`<p>The trash has ${total(info)}. The peers can then delete all of that content that nobody pins. This has no undo.</p>${ignoresSearch()}`,
      // Removals that happen while the dialog is open keep their undo.
      async send() {
        const { rows, warning } = await api.emptyTrash(info.now);
        notify(html`${count(rows, 'entry', 'entries')} deleted from the trash.${warning && html` <b class="warn">${warning.replaceAll('`', '')}</b>`}`, false, Boolean(warning));
      },
    });
  },
};
