// Page "Tokens", and the tokens on the page of a tenant.
import * as api from './api.js';
import { hostOf } from './deploy.js';
import { ask, notify } from './dialog.js';
import { count, time, tomorrow } from './format.js';
import { html } from './html.js';
import { ACTIONS, act, buttons, copyable, empty, heading, options, searchable, table } from './parts.js';
import { link, state } from './state.js';

/** Suggested lifetime in milliseconds, as in `ipfs-cluster-ctl`. */
const LIFETIME = 90 * 24 * 3600 * 1000;
const SCOPES = [['read', 'read: see everything, change nothing'], ['pin', 'pin: also add, deploy and unpin content'], ['admin', 'admin: everything']];

/** Returns the tenant whose page the operator sees, or an empty text. */
const shownTenant = () => state.shown.name === 'tenant' ? state.shown.id : '';

/** @param {Token[]} tokens */
export const tokenTable = (tokens) => table('cards', ['Name', 'Scope', 'Created', 'Expires', ACTIONS], tokens.map(({ name, scope, site, created_at: start, expires_at: end }) => [
  html`<b>${name}</b>`, site ? `deploys to ${site}` : scope, time(start),
  end ? html`${Date.parse(end) < Date.now() && html`<b class="warn">Expired</b> `}${time(end)}` : 'never', buttons(act('revokeToken', 'Revoke…', name, 'admin', name))]));

/** @type {View} */
export async function view(_, query) {
  const [tokens, tenants] = await Promise.all([api.tokens(''), state.cluster.tenant ? [] : api.tenants()]), owners = tenants.filter((tenant) => tenant.tokens > 0);
  return ['Tokens', html`${heading('Tokens', 'A token gives a person or a script limited rights, until you revoke it.', act('createToken', 'New token', '', 'admin'))}
    ${tokens.length ? html`<section>${searchable('tokens', query, tokens, ({ name, site }) => `${name} ${site ?? ''}`, tokenTable)}</section>` : owners.length ? html`<section><p class="quiet">The operator has no tokens.</p></section>` : empty('No tokens yet')}
    ${owners.length > 0 && html`<section><h2>Tokens of tenants</h2><ul class="counts">${owners.map((tenant) =>
      html`<li><a href="${link(`tenant/${tenant.name}`)}">${tenant.name}</a>${count(tenant.tokens, 'token')}</li>`)}</ul></section>`}`];
}

/** @type {Actions} */
export const actions = {
  /** Creates a token. With a host, the token only deploys to that site. */
  async createToken(host) {
    const tenant = shownTenant();
    let secret = '';
    await ask({
      title: host || tenant ? `New token for ${host || tenant}` : 'New token', label: 'Create',
      content: html`<label>Name<input name="name" placeholder="ci" required autocomplete="off" autocapitalize="none" spellcheck="false"></label>
        ${host ? html`<p class="quiet">The token only deploys versions and previews of this site, and rolls it back.</p>`
          : html`<label>Scope<select name="scope">${options('pin', SCOPES)}</select></label>
            <label>Only for this site<input name="site" placeholder="Optional; needs the scope pin" autocapitalize="none" spellcheck="false"></label>`}
        <label>Expires<input name="expires" type="date" min="${tomorrow()}" value="${new Date(Date.now() + LIFETIME).toISOString().slice(0, 10)}"></label>
        <p class="quiet">Without a date, the token lasts until you revoke it. It never outlasts the token with which you signed in.</p>`,
      async send({ name, scope = 'pin', site = host, expires }) {
        const token = { name: name.trim(), scope, expires_at: expires ? new Date(expires).toISOString() : null };
        ({ token: secret } = await api.createToken(tenant, hostOf(site) || site.trim(), token));
      },
    });
    if (secret) await ask({ title: 'Copy the token now', content: html`<p class="viewer secret">${copyable(secret, secret, 'the token')}</p><p>The cluster cannot show it again.</p>` });
  },
  async revokeToken(name) {
    const tenant = shownTenant(), content = html`<p>Clients with this token lose their access at once. If you signed in with it, so do you. Tokens that it has created stay valid.</p>`;
    if (await ask({ title: `Revoke ${name}?`, content, label: 'Revoke', danger: true, send: () => api.revokeToken(tenant, name) })) notify(`${name} revoked.`);
  },
};
