// Page of a site: health, live version, previews, history and certificate.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { bytes, count, day, nextStep, number, sentence, time, wrapping } from './format.js';
import { html } from './html.js';
import { ACTIONS, act, buttons, facts, go, mark, outside, pages, table, targetLink } from './parts.js';
import { gatewayWarning, health, problemCount } from './sites.js';
import { link, state } from './state.js';
import { undoText } from './trash.js';

/** Number of versions on a page. */
const ROWS = 20;

/** @param {Site} site */
function problemsSection(site) {
  const all = [{ name: '', problems: site.problems }, ...site.previews ?? []].flatMap(({ name, problems = [] }) => problems.map(({ message, hint }) =>
    html`<li>${mark(name ? 'warn' : 'bad')}<p><b>${name ? `Preview ${name}: ${message}.` : sentence(message)}</b> ${nextStep(hint)}</p></li>`));
  all.push(...(site.warnings ?? []).map((warning) => html`<li>${mark('warn')}<p>${warning}.</p></li>`));
  return all.length > 0 && html`<section><h2>Needs attention</h2><ul class="alerts">${all}</ul></section>`;
}

/** @param {Site} site */
function certificateText({ certificate }) {
  if (!certificate) return html`<p class="quiet">This peer has no certificate for the domain.</p>`;
  const { expires_at: end, ordered } = certificate, isExpired = Date.parse(end) < Date.now();
  return facts([[isExpired ? 'Expired' : 'Valid until', html`<span class="${isExpired && 'bad'}">${day(end)}</span>`], ['Renewal', ordered ? 'Automatic' : 'By you, in its file']]);
}

/** @param {Preview} preview */
const previewRow = (preview) => [html`<b>${outside(preview.url, preview.name) || preview.host}</b>`, health(preview), targetLink(preview), time(preview.expires_at),
  buttons(act('promote', 'Promote…', preview.name, 'pin', `preview ${preview.name}`), act('removePreview', 'Remove…', preview.name, 'pin', `preview ${preview.name}`))];

/** @type {(version: Version, live: number) => unknown[]} */
const versionRow = (version, live) => [
  html`<b>Version ${version.number}</b>${version.live && html` <span class="badge">Live</span>`}${version.message && html`<p class="quiet"><bdi>${version.message}</bdi></p>`}`,
  targetLink(version), version.size ? bytes(version.size) : '',
  html`${time(version.deployed_at)}${version.by && html` <small>by ${version.by}</small>`}`,
  !version.live && !version.unpinned && !version.denied
    && buttons(act('rollBack', version.number < live ? 'Roll back…' : 'Make live…', String(version.number), 'pin', `to version ${version.number}`))];

/** @type {View} */
export async function view(host, { before }) {
  const site = await api.site(host), previews = site.previews ?? [], page = `site/${site.host}`;
  const versions = site.versions ? await api.versions(host, before, ROWS + 1) : [];
  const meaning = problemCount(site) ? 'Visitors get errors.' : site.checked ? 'This peer has checked the front page and the rules, but not DNS.' : 'This peer has not read the content.';
  return [site.host, html`<section class="verdict"><a href="#/sites">Sites</a><h1><span>${wrapping(site.host)}</span></h1><p>${health(site)} · ${meaning}</p>
      ${buttons(outside(site.url, 'Open site', 'button'), act('deploy', 'Deploy…', site.host), act('deployPreview', 'New preview…', site.host),
        isOwn(site) && act('createToken', 'New token…', site.host, 'admin'), act('removeSite', 'Remove…', site.host, 'admin'))}</section>
    ${gatewayWarning(site)}
    <div class="columns"><div class="first">${problemsSection(site)}</div>
      <div class="side"><section><h2>Live version</h2>${facts([site.version !== null && ['Version', site.version], ['Content', targetLink(site)],
        ['Since', time(site.updated_at)], Boolean(site.tenant) && ['Tenant', site.tenant]])}</section>
        <section><h2>Certificate</h2>${certificateText(site)}</section></div>
      <div class="rest"><section><h2>Previews <small>${previews.length || ''}</small></h2>${previews.length
        ? table('cards', ['Name', 'Health', 'Content', 'Ends', ACTIONS], previews.map(previewRow))
        : html`<p class="quiet">None. A preview serves a version at its own address, and ends by itself.</p>`}</section>
        <section><h2>Versions <small>${site.versions ? number(site.versions) : ''}</small></h2>${versions.length
          ? table('cards', ['Version', 'Content', 'Size', 'Deployed', ACTIONS], versions.slice(0, ROWS).map((version) => versionRow(version, site.version ?? 0)))
          : html`<p class="quiet">No versions are recorded.</p>${!site.versions && site.previous && buttons(act('restorePrevious', 'Roll back…', site.previous))}`}
          ${pages(before && go(link(page), 'Newest'), versions.length > ROWS && go(link(page, { before: versions[ROWS - 1].number }), 'Older'))}</section></div>
    </div>`];
}

/** @type {(site: Site) => boolean} Returns false if the operator looks at the site of a tenant. */
const isOwn = (site) => Boolean(state.cluster.tenant || !site.tenant);

/** @type {Actions} */
export const actions = {
  async rollBack(version) {
    const host = state.shown.id, content = html`<p>Visitors see version ${version} at once. The other versions stay.</p>`;
    if (await ask({ title: `Switch ${host} to version ${version}?`, content, label: 'Switch', send: () => api.rollBack(host, version) })) notify(`${host} shows version ${version}.`);
  },
  /** Returns to the previous content while a peer is too old for versions. */
  async restorePrevious(target) {
    const host = state.shown.id, content = html`<p>Visitors then see the previous version: <code>${target}</code></p>`;
    if (await ask({ title: `Roll back ${host}?`, content, label: 'Roll back', send: () => api.setSite(host, target) })) notify(`${host} shows its previous version.`);
  },
  async promote(name) {
    const host = state.shown.id, target = (await api.site(host)).previews?.find((preview) => preview.name === name)?.target;
    if (!target) return notify(`Preview ${name} has ended.`);
    const content = html`<p>The content of this preview becomes the next version of ${host}. Visitors see it at once, and you can roll back.</p>`;
    if (await ask({ title: `Promote preview ${name}?`, content, label: 'Promote', send: () => api.setSite(host, target) })) notify(`${host} shows preview ${name}.`);
  },
  async removePreview(name) {
    const host = state.shown.id, [site, trash] = await Promise.all([api.site(host), api.trashInfo()]);
    const content = html`<p>The gateways stop serving this preview of ${host}.</p>${undoText(trash,
      `To undo this, ${isOwn(site) ? 'you' : `the tenant ${site.tenant}`} can restore its content on the page Trash within 7 days, and create the preview again.`)}`;
    if (await ask({ title: `Remove preview ${name}?`, content, label: 'Remove', danger: true, send: () => api.removePreview(host, name) })) notify(`Preview ${name} removed.`);
  },
  async removeSite(host) {
    const site = await api.site(host), aliases = (await api.sites()).filter(({ target }) => `${target}/`.startsWith(`/ipns/${host}/`));
    const content = html`<p>The gateways stop serving this domain${Boolean(site.previews?.length) && ' and its previews'}. The content of its versions stays pinned.</p>
      <p>To undo this, ${isOwn(site) ? 'choose Undo afterwards, or' : `the tenant ${site.tenant} can`} point the domain to <code>${site.target}</code> again.
        The list of versions and the previews do not return.</p>
      ${aliases.length > 0 && html`<p class="warn">This also breaks ${count(aliases.length, 'site')} with its content, such as ${aliases[0].host}.</p>`}`;
    if (!await ask({ title: `Remove ${host}?`, content, label: 'Remove', danger: true, send: () => api.removeSite(host) })) return;
    location.hash = '#/sites';
    // After an undo, the operator would own the site of a tenant.
    notify(`${host} removed.`, isOwn(site) && (() => api.setSite(host, site.target, true)));
  },
};
