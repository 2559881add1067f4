// Overview that a tenant sees: its quotas, its newest pins, and the addresses for its programs.
import * as api from './api.js';
import { bytes, time, wrapping } from './format.js';
import { html } from './html.js';
import { firstSteps } from './overview.js';
import { buttons, copyable, facts, gatewayUrl, go, outside, pinLink, table } from './parts.js';
import { siteSummary } from './sites.js';
import { link, may, state } from './state.js';
import { domainsSection, quotaCards } from './tenants.js';

const RECENT_PINS = 8;

/** @param {ListedPin} pin */
const row = (pin) => [pinLink(pin), pin.size ? bytes(pin.size) : '', time(pin.created), outside(gatewayUrl(`/ipfs/${pin.cid}`, pin.name), 'Open in gateway')];

function endpoints() {
  const { origin } = location, gateway = gatewayUrl('');
  const request = `curl -H "Authorization: Bearer $TOKEN" ${may('pin') ? `-F file=@photo.jpg "${origin}/add?name=photo.jpg"` : `"${origin}/pins?limit=10"`}`;
  return html`<section><h2>Endpoints</h2>${facts([['REST API', copyable(origin)], ['IPFS API', copyable(`${origin}/api/v0`)],
    ['OpenAPI', copyable(`${origin}/openapi.json`)], Boolean(gateway) && ['Gateway', copyable(gateway ?? '')]])}</section>
    <section><h2>First request</h2><p class="viewer">${copyable(request, request, 'the request')}</p></section>`;
}

/** @type {View} */
export async function view() {
  const tenant = /** @type {Tenant} */ (state.cluster.tenant), { name, usage, max_size: size, max_pins: max, domains } = tenant;
  const [{ pins }, sites] = await Promise.all([api.pins({}, RECENT_PINS), api.sites().catch(() => [])]);
  const isFull = usage.pins >= max || (size !== null && usage.bytes >= size);
  return ['Overview', html`<section class="verdict"><h1><span>${wrapping(name)}</span></h1>
      <p>${isFull ? html`<b class="bad">Your quota is used up.</b> Unpin content, or ask the operator.`
        : may('pin') ? 'Drop files on this page, or add the CIDs of content that is on IPFS.' : 'Your token can only read.'}</p></section>
    <div class="columns"><div class="first">${quotaCards(tenant)}${!usage.pins && firstSteps(domains.length > 0)}
        ${pins.length > 0 && html`<section><h2>Recent files</h2>${table('cards recent', ['Name', 'Size', 'Pinned', html`<span class="unseen">Link</span>`], pins.map(row))}
          ${buttons(go('#/pins', 'Show pins'), usage.pending > 0 && go(link('pins', { show: 'failing' }), 'Show failing pins'))}</section>`}</div>
      <div class="side">${endpoints()}${siteSummary(sites)}${domainsSection(tenant)}</div></div>`];
}
