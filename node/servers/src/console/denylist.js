// Page "Denylist": content that the peers refuse.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { count, number, sentence, short, time, wrapping } from './format.js';
import { html, valuesOf } from './html.js';
import { ACTIONS, act, buttons, copyable, heading, searchable, table } from './parts.js';

/** @param {Denylist['rules']} rules */
const ruleTable = (rules) => table('cards', ['Hash', 'Note', 'Added', ACTIONS], rules.map(({ rule, note, added_at: at }) =>
  [copyable(rule, short(rule)), note, time(at), buttons(act('allow', 'Remove…', rule, 'admin', short(rule)))]));

/** @param {Denylist['lists'][0]} list */
const listRow = ({ source, rules, invalid_lines: invalid, updated_at: at, error }) => [wrapping(source),
  html`${number(rules)}${invalid > 0 && html` <span class="warn">and ${count(invalid, 'invalid line')}</span>`}`,
  html`${time(at) ?? 'never'}${error && html`<p class="bad">${sentence(error)}</p>`}`];

/** @type {View} */
export async function view(_, query) {
  const { rules, lists } = await api.denylist();
  return ['Denylist', html`${heading('Denylist', 'The peers neither pin nor serve this content. Rules are hashes, so the list does not reveal the content.',
      act('deny', 'Deny content…', '', 'admin'))}
    <section><form class="inline" data-do="checkDenied"><input name="content" required aria-label="CID, path or link" placeholder="CID, path or link" spellcheck="false">
      <button>Check</button></form></section>
    <section><h2>Rules of the cluster <small>${number(rules.length)}</small></h2>${rules.length
      ? searchable('denylist', query, rules.toReversed(), ({ rule, note }) => `${rule} ${note}`, ruleTable) : html`<p class="quiet">No rules yet.</p>`}</section>
    <section><h2>Lists of this peer</h2>${lists.length ? table('cards', ['Source', 'Rules', 'Updated'], lists.map(listRow))
      : html`<p class="quiet">None. To follow a file or a URL, add it to <code>cluster.denylists</code> in the configuration.</p>`}</section>`];
}

/** @type {Actions} */
export const actions = {
  async checkDenied(_, form) {
    const { path, denied_by: list } = await api.checkDenied(valuesOf(form).content.trim());
    await ask({ title: list ? 'Denied' : 'Not denied', content: html`<p><code>${path}</code></p><p>${list ? `Denied by: ${list}` : 'No rule of this peer matches.'}</p>` });
  },
  deny: () => ask({
    title: 'Deny content', label: 'Deny', danger: true,
    content: html`<label>Content<textarea name="rules" rows="3" required placeholder="One CID, path or link per line" spellcheck="false"></textarea></label>
      <label>Note<input name="note" maxlength="256" placeholder="Optional, such as the number of the complaint"></label>
      <label class="check"><input type="checkbox" name="unpin">Also unpin these CIDs for all owners, including sites and tenants</label>
      <p class="quiet">Live sites stop showing denied content at once. An unpin from here has no undo: it leaves nothing in the trash.</p>`,
    async send({ rules, note, unpin }) {
      const { changed, unpinned, unchecked_paths: unchecked, missing_paths: [missing, ...others] = [] } = await api.deny(rules.split('\n').map((line) => line.trim()).filter(Boolean), note, Boolean(unpin));
      notify(`${count(changed, 'rule')} added${unpinned === undefined ? '' : `, ${count(unpinned, 'pin')} unpinned`}.${
        missing ? ` No file exists at ${missing}${others.length ? ` and ${count(others.length, 'other path')}` : ''}. Check the spelling.` : ''}${
        unchecked ? ` ${count(unchecked, 'path was', 'paths were')} not checked for typos.` : ''}`, false, Boolean(missing || unchecked));
    },
  }),
  allow: (rule) => ask({
    title: 'Remove this rule?', label: 'Remove', danger: true, send: () => api.allow(rule),
    content: html`<p><code>${rule}</code></p><p>The peers accept and serve the content again, unless another rule denies it.</p>`,
  }),
};
