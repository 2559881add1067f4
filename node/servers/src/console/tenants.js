// Page "Tenants", and the operator's page of a tenant.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { UNITS, bytes, count, number, sentence, wrapping } from './format.js';
import { html } from './html.js';
import { Failure } from './http.js';
import { act, buttons, empty, go, heading, searchable, table } from './parts.js';
import { link } from './state.js';
import { tokenTable } from './tokens.js';
import { undoText } from './trash.js';

/** @type {(used: number, max: number | null, format: (n: number) => string) => Html} */
const quota = (used, max, format) => max === null ? html`${format(used)}`
  : html`<span class="${used >= max ? 'bad' : used > 0.9 * max && 'warn'}">${format(used)} <small>of ${format(max)}</small></span>`;
/** @param {Tenant} tenant */
const quotas = ({ usage, max_size: size, max_pins: pins, max_pending: pending }) =>
  [['Size', quota(usage.bytes, size, bytes)], ['Pins', quota(usage.pins, pins, number)], ['Not fetched yet', quota(usage.pending, pending, number)]];
/** @param {Tenant} tenant */
export function quotaCards(tenant) {
  const { usage, max_size: size, max_pins: pins, max_pending: pending } = tenant, bars = [[usage.bytes, size], [usage.pins, pins], [usage.pending, pending]];
  return html`<section><ul class="quotas">${quotas(tenant).map(([label, value], i) => {
    const [used, max] = bars[i];
    return html`<li><small>${label}</small><p>${value}</p>${max !== null
      && html`<progress class="${Number(used) > 0.9 * max && 'warn'}" aria-label="${label}" max="${max}" value="${used}"></progress>`}</li>`;
  })}</ul></section>`;
}
/** @param {Tenant} tenant */
export const domainsSection = ({ domains }) => domains.length > 0
  && html`<section><h2>Domains for sites</h2><ul class="names">${domains.map((domain) => html`<li>${domain}</li>`)}</ul></section>`;

/** @param {Tenant} tenant */
const row = (tenant) => [html`<b><a href="${link(`tenant/${tenant.name}`)}">${wrapping(tenant.name)}</a></b>${tenant.state !== 'active' && html` <b class="warn">${tenant.state}</b>`}`,
  ...quotas(tenant).map(([, value]) => value), tenant.tokens];

/** @type {View} */
export async function view(_, query) {
  const tenants = await api.tenants();
  return ['Tenants', html`${heading('Tenants', 'A tenant has its own pins, sites, names, tokens and quotas, and sees nothing of other users.', act('editTenant', 'New tenant', '', 'admin'))}
    ${tenants.length ? html`<section>${searchable('tenants', query, tenants, ({ name, domains }) => `${name} ${domains.join(' ')}`,
      (some) => table('cards', ['Tenant', 'Size', 'Pins', 'Not fetched yet', 'Tokens'], some.map(row)))}</section>` : empty('No tenants yet')}`];
}

/** @param {string} name */
async function tenantOf(name) {
  const tenant = (await api.tenants()).find((other) => other.name === name);
  if (!tenant) throw new Failure(404, 'the cluster has no tenant with this name');
  return tenant;
}

/** @type {View} */
export async function detailView(name) {
  const tenant = await tenantOf(name), isActive = tenant.state === 'active';
  // The peer can refuse to act as a tenant that is not active.
  const tokens = await api.tokens(name).catch((error) => { if (isActive) throw error; return null; });
  const status = { active: 'Active', suspended: html`<b class="warn">Suspended.</b> The peers refuse its tokens, and keep its content.`, removing: html`<b class="warn">Being removed</b>` };
  return [name, html`<section class="verdict"><a href="#/tenants">Tenants</a><h1><span>${wrapping(name)}</span></h1><p>${status[tenant.state]}</p>
      ${tenant.state !== 'removing' && buttons(isActive && go(link('pins', { tenant: name }), 'Show pins'), act('editTenant', 'Edit…', name, 'admin'), tokens && act('createToken', 'New token…', '', 'admin'),
        isActive ? act('suspend', 'Suspend…', name, 'admin') : act('activate', 'Activate', name, 'admin'), act('removeTenant', 'Remove…', name, 'admin'))}</section>
    ${quotaCards(tenant)}${domainsSection(tenant)}
    ${tokens && html`<section><h2>Tokens</h2>${tokens.length ? tokenTable(tokens) : html`<p class="quiet">None. The tenant needs a token to sign in.</p>`}</section>`}`];
}

/** @param {string} text A size such as `500 MB`. */
function parseSize(text) {
  const [, amount, unit] = text.trim().match(/^(\d+(?:\.\d+)?) *([a-z]+)$/i) ?? [], power = UNITS.findIndex((known) => known.toLowerCase() === unit?.toLowerCase());
  if (power < 0) throw new Failure(400, 'invalid size', 'use a number and a unit, such as 500 MB or 2 TB');
  return Math.round(Number(amount) * 1000 ** power);
}

/** @type {(size: number) => string} Formats a size without rounding, so that a dialog does not change it. */
function exactSize(size) {
  const power = size && UNITS.findLastIndex((_, i) => size % 1000 ** i === 0);
  return `${size / 1000 ** power} ${UNITS[power]}`;
}

/** @type {Actions} */
export const actions = {
  /** Changes a tenant. Without a name, the dialog creates one. */
  async editTenant(known) {
    const old = known ? await tenantOf(known) : null, former = old?.domains ?? [];
    await ask({
      title: old ? `Edit ${known}` : 'New tenant', label: old ? 'Save' : 'Create',
      content: html`${!old && html`<label>Name<input name="name" required autocomplete="off" autocapitalize="none" spellcheck="false"></label>`}
        <div class="row even"><label>Maximum size<input name="size" placeholder="Unlimited" value="${typeof old?.max_size === 'number' && exactSize(old.max_size)}"></label>
          <label>Maximum pins<input name="pins" type="number" min="0" placeholder="Default" value="${old?.max_pins}"></label>
          <label>Not fetched yet<input name="pending" type="number" min="0" placeholder="Default" value="${old?.max_pending}"></label></div>
        ${old && html`<p class="quiet">A lower maximum ends no pin. It deletes the oldest pins in the trash of the tenant for good, until the rest fits.</p>`}
        <label>Domains for sites<textarea name="domains" rows="2" placeholder="example.org or *.example.org, one per line" spellcheck="false">${former.join('\n')}</textarea></label>`,
      async send({ name = known, size, pins, pending, domains }) {
        const typed = domains.split(/[\s,]+/).filter(Boolean);
        const maxSize = size.trim() ? parseSize(size) : null;
        // Untouched quotas can have changed while the dialog was open.
        const saved = await api.setTenant(name.trim(), {
          exists: Boolean(old), ...maxSize !== old?.max_size && (maxSize === null ? { unlimited_size: true } : { max_size: maxSize }),
          ...pins && Number(pins) !== old?.max_pins && { max_pins: Number(pins) },
          ...pending && Number(pending) !== old?.max_pending && { max_pending: Number(pending) },
          add_domains: typed.filter((domain) => !former.includes(domain)), remove_domains: former.filter((domain) => !typed.includes(domain)),
        });
        notify(['Saved.', ...saved.warnings?.map(sentence) ?? []].join(' '));
        location.hash = link(`tenant/${saved.name}`);
      },
    });
  },
  suspend: (name) => ask({
    title: `Suspend ${name}?`, label: 'Suspend', danger: true, send: () => api.setTenant(name, { exists: true, suspended: true }),
    content: html`<p>The peers refuse its tokens until you activate the tenant. Its content and its sites stay.</p>`,
  }),
  activate: (name) => api.setTenant(name, { exists: true, suspended: false }),
  async removeTenant(name) {
    const [{ usage }, trash] = await Promise.all([tenantOf(name), api.trashInfo()]);
    await ask({
      title: `Remove ${name}?`, label: 'Remove', danger: true,
      content: html`<p>The tenant and its tokens end.</p>
        ${undoText(trash, 'Its tokens, sites and keys have no undo. You can restore its content as your own pins on the page Trash within 7 days.')}
        <label class="check"><input type="checkbox" name="purge"${usage.pins > 0 && html` required`}>Also remove its ${count(usage.pins, 'pin')} (${bytes(usage.bytes)}), its sites and its names</label>`,
      async send({ purge }) {
        await api.removeTenant(name, Boolean(purge));
        location.hash = '#/tenants';
      },
    });
  },
};
