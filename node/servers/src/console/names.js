// Page "Names": IPNS names that the cluster signs or keeps alive.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { sentence, short, time } from './format.js';
import { html } from './html.js';
import { Failure } from './http.js';
import { ACTIONS, act, buttons, copyable, empty, gatewayUrl, heading, outside, searchable, table, targetLink } from './parts.js';
import { state } from './state.js';
import { undoText } from './trash.js';

/** @param {Name} entry */
function row({ name, key, target, valid_until: end, error, unpinned, denied }) {
  const isExpired = end !== null && Date.parse(end) < Date.now();
  return [key ? html`<b>${key}</b>` : html`<span class="quiet">Signed by its owner</span>`, copyable(name, short(name)),
    target ? targetLink({ target, unpinned, denied }) : html`<span class="quiet">Not published</span>`,
    end && html`${isExpired && html`<b class="bad">Expired</b> `}${time(end)}${error && html`<p class="warn">${sentence(error)}</p>`}`,
    buttons(target && outside(gatewayUrl(`/ipns/${name}`), html`Open<span class="unseen"> ${key ?? name}</span>`, 'button'),
      key ? [act('publish', 'Publish…', key, 'pin', key), act('removeKey', 'Delete…', key, 'admin', key)] : act('forgetName', 'Remove…', name, 'admin', name))];
}

/** @type {View} */
export async function view(_, query) {
  const names = await api.names();
  return ['Names', html`${heading('Names', 'An IPNS name is a fixed address for content that changes.',
      !state.cluster.tenant && act('keepName', 'Keep a name alive…', '', 'admin'), act('addKey', 'New name', '', 'admin'))}
    ${names.length ? html`<section>${searchable('names', query, names, ({ key, name, target }) => `${key ?? ''} ${name} ${target ?? ''}`,
      (some) => table('cards', ['Key', 'Name', 'Content', 'Valid until', ACTIONS], some.map(row)))}</section>` : empty('No names yet')}`];
}

/** @type {(label: string, name: string, placeholder?: string) => Html} */
const field = (label, name, placeholder) =>
  html`<label>${label}<input name="${name}" placeholder="${placeholder}" required autocomplete="off" autocapitalize="none" spellcheck="false"></label>`;

/** @type {Actions} */
export const actions = {
  addKey: () => ask({
    title: 'New name', label: 'Create', send: ({ label }) => api.addKey(label.trim()),
    content: html`${field('Label of the key', 'label', 'blog')}<p class="quiet">The cluster generates a key. The name follows from the key, and never changes.</p>`,
  }),
  keepName: () => ask({
    title: 'Keep a name alive', label: 'Keep', send: ({ name }) => api.keepName(name.trim().replace(/^(\/ipns\/|ipns:\/\/)/, '')),
    content: html`${field('IPNS name', 'name', 'k51…')}<p class="quiet">The owner signs the records. The peers keep the newest one, and publish it again.</p>`,
  }),
  publish: (label) => ask({
    title: `Publish ${label}`, label: 'Publish',
    content: html`${field('Content', 'target', 'CID, /ipfs/CID/PATH or /ipns/NAME')}<p class="quiet">Clients can see the earlier content for some minutes.</p>`,
    async send({ target }) {
      await api.publish(label, target.trim());
      notify(`${label} published.`);
    },
  }),
  removeKey: async (label) => ask({
    title: `Delete the key ${label}?`, label: 'Delete key', danger: true,
    content: html`<p>Without the key, nobody can publish this name again. The name stops keeping its content.
      To save the key first, use <code>ipfs-cluster-ctl key export</code>.</p>
      ${undoText(await api.trashInfo(), 'The key has no undo. You can restore the content on the page Trash within 7 days.')}${field('Type the label to confirm', 'typed')}`,
    send({ typed }) {
      if (typed.trim() !== label) throw new Failure(400, `the label is ${label}`);
      return api.removeKey(label);
    },
  }),
  forgetName: (name) => ask({
    title: 'Stop keeping this name?', label: 'Remove', danger: true, send: () => api.forgetName(name),
    content: html`<p>The peers stop publishing the record of <code>${name}</code>.</p>`,
  }),
};
