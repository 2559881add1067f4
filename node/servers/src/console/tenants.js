// The operator's view "Tenants", and the views that a tenant gets in place of the operator's. They use the parts of app.js.
// @ts-check
/* global api, html, table, facts, act, link, copyable, copies, time, short, wrapping, bytes, number, count, pins */
/* exported tenantsView, tenantHome, tenantPinView */
'use strict';

/**
 * Response of `GET /tenant`.
 * @typedef {object} Tenant
 * @property {string} name
 * @property {'active' | 'suspended' | 'removing'} state
 * @property {{pins: number, bytes: number, pending: number}} usage
 * @property {number | null} max_size
 * @property {number} max_pins
 * @property {number} max_pending
 * @property {string[]} domains
 * @property {number} tokens
 */
/** @typedef {{peername: string, status: string, error: string}} Copy */
/** @typedef {[title: string, content: Html]} View */

/** @type {Record<string, string>} */
const COPY_STATUS = { pinned: 'Stored', pinning: 'Fetching', pin_queued: 'Waiting', pin_error: 'Failed, will be retried', cluster_error: 'Peer does not respond' };

/**
 * The used part of a quota.
 * @param {number} used
 * @param {number | null} max
 * @param {(n: number) => string} format
 * @returns {Html}
 */
function quota(used, max, format) {
  if (max === null) return html`${format(used)}`;
  return html`<span class="${used >= max ? 'bad' : used > 0.9 * max ? 'warn' : ''}">${format(used)} <small>of ${format(max)}</small></span>`;
}

/**
 * @param {Tenant} tenant
 * @returns {[name: string, value: Html][]}
 */
const quotas = ({ usage, max_size: size, max_pins: all, max_pending: pending }) =>
  [['Size', quota(usage.bytes, size, bytes)], ['Pins', quota(usage.pins, all, number)], ['Not fetched yet', quota(usage.pending, pending, number)]];

/** @returns {Promise<View>} */
async function tenantsView() {
  /** @type {Tenant[]} */
  const tenants = await api.tenants();
  const rows = tenants.map((tenant) => [html`<b>${wrapping(tenant.name)}</b>${tenant.state !== 'active' && html` <b class="warn">${tenant.state}</b>`}`,
    ...quotas(tenant).map(([, value]) => value), tenant.tokens]);
  return ['Tenants', html`<section class="verdict"><h1>${count(tenants.length, 'tenant')}</h1>
      <p>Create and change tenants with <code>ipfs-cluster-ctl tenant</code>.</p></section>
    ${rows.length > 0 && html`<section>${table('tenants', ['Tenant', 'Size', 'Pins', 'Not fetched yet', 'Tokens'], rows)}</section>`}`];
}

/**
 * @param {Tenant} tenant
 * @returns {View}
 */
function tenantHome(tenant) {
  const { name, usage, max_size: size, max_pins: max, domains } = tenant;
  const isFull = usage.pins >= max || (size !== null && usage.bytes >= size);
  return ['Overview', html`<section class="verdict"><h1>${wrapping(name)}</h1>
      <p>${isFull ? html`<b class="bad">Your quota is used up.</b> Unpin content, or ask the operator.` : 'Drop files on this page, or add the CIDs of content that is on IPFS.'}</p>
      <div class="actions"><a class="button" href="#/pins">Show pins</a>${usage.pending > 0
        && html`<a class="button" href="${link('pins', { show: 'failing' })}">Show failing pins</a>`}</div></section>
    <section class="figures">${facts(quotas(tenant))}</section>
    ${domains.length > 0 && html`<section><h2>Domains for your sites</h2><ul class="names">${domains.map((domain) => html`<li>${domain}</li>`)}</ul></section>`}`];
}

/**
 * @param {string} cid
 * @returns {Promise<View>}
 */
async function tenantPinView(cid) {
  const pin = await api.tenantPin(cid);
  if (!pin) throw Object.assign(new Error('You have no pin with this CID.'), { status: 404 });
  pins.set(cid, pin);
  /** @type {Copy[]} */
  const holders = Object.values(pin.peer_map).filter(({ status }) => status !== 'remote');
  const rows = holders.map(({ peername, status, error }) => [peername, COPY_STATUS[status] ?? status, error]);
  const name = pin.name || short(cid);
  return [name, html`<section class="verdict"><a href="#/pins">Pins</a><h1>${wrapping(name)}</h1>
      <p>${copies({ peer_map: { ...holders } })}</p><div class="actions">${act('unpin', 'Unpin…', cid)}</div></section>
    <div class="columns"><section class="first"><h2>Copies</h2>${table('holders', ['Peer', 'State', 'Last error'], rows)}</section>
      <section class="side"><h2>Pin</h2>${facts([['CID', copyable(cid)], ...pin.size ? [['Size', bytes(pin.size)]] : [],
    ['Pinned', time(pin.timestamp)], ...Object.entries(pin.metadata ?? {})])}</section></div>`];
}
