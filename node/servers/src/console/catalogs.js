// Page "Catalogs": lists of pins that anybody can follow.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { bytes, count, sentence, short, time } from './format.js';
import { $, html, valuesOf } from './html.js';
import { Failure } from './http.js';
import { ACTIONS, act, buttons, copyable, empty, heading, options, table } from './parts.js';

const SELECTIONS = [['meta', 'Pins with some metadata'], ['prefix', 'Pins whose names start with a text'], ['all', 'All pins, except those of tenants']];

/** @param {CatalogSettings} settings */
const selection = ({ all, meta, name_prefix: prefix, with_names: hasNames }) =>
  [all && 'All pins', prefix && `${prefix}*`, ...Object.entries(meta).map((pair) => pair.join('=')), hasNames && 'with names'].filter(Boolean).join(', ');

/** @param {Catalog} catalog */
const amount = ({ pins, bytes: size }) => pins === null ? 'Unknown' : `${count(pins, 'pin')}, ${bytes(size ?? 0)}`;

/** @param {Catalog} catalog */
function row(catalog) {
  const { name, address, settings, unsized_pins: unsized, published_at: at, problem } = catalog;
  return [html`<b>${name}</b>`, selection(settings),
    html`${amount(catalog)}${unsized ? html`<p class="quiet">Followers wait for the size of ${count(unsized, 'pin')}.</p>` : ''}`,
    html`${time(at) ?? 'Not yet'}${problem && html`<p class="warn"><b>Outdated.</b> ${sentence(problem)}</p>`}`,
    copyable(address, short(address.replace(/.*\//, '')), `the address of ${name}`), buttons(act('removeCatalog', 'Remove…', name, 'admin', name))];
}

/** @type {View} */
export async function view() {
  const catalogs = await api.catalogs();
  return ['Catalogs', html`${heading('Catalogs', 'A catalog is a public list of pins. Anybody with its address can keep a copy of them.', act('createCatalog', 'New catalog', '', 'admin'))}
    ${catalogs.length ? html`<section>${table('cards', ['Catalog', 'Selection', 'Content', 'Published', 'Address', ACTIONS], catalogs.map(row))}</section>
      <section><p class="quiet">Volunteers run <code>ipfs-cluster-service follow ADDRESS</code>. The cluster does not count their copies.</p></section>` : empty('No catalogs yet')}`];
}

/** @param {string} text */
function parseMetadata(text) {
  /** @type {Map<string, string>} */
  const pairs = new Map();
  for (const line of text.split('\n').filter((some) => some.trim())) {
    const [key, value] = line.split(/=(.*)/).map((part) => part.trim());
    if (!key || value === undefined) throw new Failure(400, `write the metadata "${line.trim()}" as KEY=VALUE`);
    if (pairs.has(key)) throw new Failure(400, `the key "${key}" appears twice, and a pin has only one value for it`);
    pairs.set(key, value);
  }
  return Object.fromEntries(pairs);
}

/** Asks for the settings. Returns what the catalog would list, or nothing after "Cancel". */
async function draft() {
  /** @type {Catalog | undefined} */
  let counted;
  await ask({
    title: 'New catalog', label: 'Count pins',
    content: html`<label>Name<input name="name" placeholder="archive" required autocomplete="off" autocapitalize="none" spellcheck="false"></label>
      <label>Selection<select name="by">${options('meta', SELECTIONS)}</select></label>
      <label data-by="meta">Required metadata<textarea name="meta" rows="2" placeholder="One pair per line, such as public=yes" autocapitalize="none" spellcheck="false"></textarea></label>
      <label data-by="prefix" hidden>Start of the names<input name="prefix" autocomplete="off" autocapitalize="none" spellcheck="false"></label>
      <label>Public gateways of this cluster<textarea name="gateways" rows="2" placeholder="One URL per line" autocapitalize="none" spellcheck="false"></textarea></label>
      <label class="check"><input type="checkbox" name="names">Also publish the names of the pins</label>`,
    setUp(form) {
      $('select', form).onchange = () => { for (const by of ['meta', 'prefix']) $(`[data-by=${by}]`, form).hidden = valuesOf(form).by !== by; };
    },
    async send({ name, by, meta, prefix, gateways, names }) {
      const conditions = { all: by === 'all', meta: by === 'meta' ? parseMetadata(meta) : {}, name_prefix: by === 'prefix' ? prefix : '' };
      counted = await api.createCatalog(name.trim(), { ...conditions, with_names: Boolean(names), gateways: gateways.split(/[\s,]+/).filter(Boolean) }, true);
    },
  });
  return counted;
}

/** @type {Actions} */
export const actions = {
  async createCatalog() {
    const counted = await draft();
    if (!counted) return;
    const { name, settings } = counted;
    let command = '';
    await ask({
      title: `Publish ${name}?`, label: 'Publish', danger: true,
      content: html`<p>${selection(settings)}: <b>${amount(counted)}</b></p>
        <p>Everyone with the address can read these pins, and all later ones that match. You cannot take back their copies.</p>
        ${!settings.gateways.length && html`<p class="warn">Without a gateway, followers need the DHT, and see changes only every 10 minutes.</p>`}`,
      async send() { command = `ipfs-cluster-service follow ${(await api.createCatalog(name, settings, false)).address}`; },
    });
    if (command) await ask({ title: 'Give volunteers this command', content: html`<p class="viewer">${copyable(command, command, 'the command')}</p>` });
  },
  async removeCatalog(name) {
    const content = html`<p>The cluster stops publishing the list. The pins stay, and followers keep their copies. A new catalog with this name gets the same address.</p>`;
    if (await ask({ title: `Remove ${name}?`, content, label: 'Remove', danger: true, send: () => api.removeCatalog(name) })) notify(`${name} removed.`);
  },
};
