// Page "Sites", and the health of sites on other pages.
import * as api from './api.js';
import { count, number, time, wrapping } from './format.js';
import { html } from './html.js';
import { ACTIONS, act, buttons, empty, heading, mark, outside, searchable, table, targetLink } from './parts.js';
import { link, may, state } from './state.js';

/** Number of sites on the overview. */
const SUMMARY_ROWS = 6;

/** @param {Target & Health} site */
export const problemCount = ({ problems, unpinned, denied }) => problems?.length || Number(Boolean(unpinned || denied));

/** @type {(site: Target & Health) => Html} Calls a site healthy only if the peer has read its content. */
export function health(site) {
  const problems = problemCount(site);
  return html`<span class="health">${problems ? html`${mark('bad')}<b class="bad">${count(problems, 'problem')}</b>`
    : site.checked ? html`${mark('good')}Healthy` : html`${mark('info')}<span class="quiet">Not checked</span>`}</span>`;
}

/** @param {Site} site */
const siteLink = ({ host }) => html`<a href="${link(`site/${host}`)}" data-site="${host}">${wrapping(host)}</a>`;
/** @param {Site[]} sites */
const brokenFirst = (sites) => sites.toSorted((a, b) => Math.sign(problemCount(b)) - Math.sign(problemCount(a)));

/** @param {Site[]} sites */
export const siteSummary = (sites) => sites.length > 0 && html`<section><h2>Sites <small>${number(sites.length)}</small></h2><ul class="counts">
  ${brokenFirst(sites).slice(0, SUMMARY_ROWS).map((site) => html`<li>${siteLink(site)}${health(site)}</li>`)}
  ${sites.length > SUMMARY_ROWS && html`<li><a href="#/sites">Show all sites</a></li>`}</ul></section>`;

/** @param {Site} site */
export const gatewayWarning = (site) => !site.url && !state.cluster.tenant
  && html`<section><b class="warn">This peer has no gateway.</b> Set <code>gateway_listen_multiaddress</code> on the peers that serve the sites.</section>`;

/** @param {Site} site */
const row = (site) => [
  html`<b>${siteLink(site)}</b>${!state.cluster.tenant && site.tenant && html` <small>of ${site.tenant}</small>`}`, health(site),
  html`${site.version !== null && html`<span class="quiet">v${site.version}</span> `}${targetLink(site)}`, site.previews?.length || '', time(site.updated_at),
  buttons(outside(site.url, html`Open<span class="unseen"> ${site.host}</span>`, 'button'), act('deploy', 'Deploy…', site.host, 'pin', `to ${site.host}`))];

/** @type {View} */
export async function view(_, query) {
  const sites = await api.sites();
  return ['Sites', html`${heading('Sites', may('pin') && sites.length ? 'Drop a directory on a site to deploy a new version.' : 'The gateways of all peers serve these domains.',
      act('deploy', 'New site', '', 'admin'))}
    ${sites.length ? html`${gatewayWarning(sites[0])}<section>${searchable('sites', query, brokenFirst(sites), (site) => `${site.host} ${site.tenant ?? ''}`,
      (some) => table('cards', ['Domain', 'Health', 'Live version', 'Previews', 'Updated', ACTIONS], some.map(row)))}</section>`
    : empty('No sites yet', may('admin') && 'Drop the directory of a built website here.')}`];
}
