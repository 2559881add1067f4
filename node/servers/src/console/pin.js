// Page of a pin: its content, its copies and its owners.
import * as api from './api.js';
import { timeline } from './events.js';
import { contentSection } from './files.js';
import { bytes, clock, count, nextStep, sentence, short, time, wrapping } from './format.js';
import { html } from './html.js';
import { Failure } from './http.js';
import { CLASS, LEVEL, act, buttons, copies, copyLink, copyable, facts, gatewayUrl, go, outside, pages, peerLink, table } from './parts.js';
import { isEditable } from './pin-actions.js';
import { link } from './state.js';
import { drawImage } from './viewer.js';

/** @type {Record<string, [label: string, level?: string]>} Statuses of copies, in the words of `explain` and of the list of pins. */
const STATUS = {
  pinned: ['Stored'], fetching: ['Fetching'], pinning: ['Fetching'], queued: ['Waiting'], pin_queued: ['Waiting'],
  waiting: ['Failed, will be retried', 'bad'], pin_error: ['Failed, will be retried', 'bad'],
  down: ['Peer does not respond', 'bad'], cluster_error: ['Peer does not respond', 'bad'], ipfs_unreachable: ['IPFS node does not respond', 'bad'],
};
/** @param {string} status */
const statusText = (status) => html`<span class="${STATUS[status]?.[1]}">${STATUS[status]?.[0] ?? status}</span>`;

/** @type {(heads: string[], rows: unknown[][]) => Html} Omits the columns about troubles if there are none. */
function copiesSection(heads, rows) {
  if (!rows.length) return html``;
  const columns = rows.some((row) => row.slice(2).some(Boolean)) ? heads.length : 2;
  return html`<section><h2>Copies</h2>${table(columns > 2 ? 'replicas cards' : 'replicas', heads.slice(0, columns), rows.map((row) => row.slice(0, columns)))}</section>`;
}

/** @param {Pin} pin The mode of a sharded root says nothing about its content. */
const isDirect = ({ type, mode }) => type === 'pin' && mode === 'direct';

/** @type {(pin: Pin, size: number | undefined, more: unknown[][]) => Html} */
const factsSection = (pin, size, more) => html`<section class="side"><h2>Pin</h2>${facts([
  ['CID', copyable(pin.cid)], ...size ? [['Size', bytes(size)]] : [], ['Pinned', time(pin.timestamp)], ['Expires', time(pin.expire_at) ?? 'never'], ...more,
  ...isDirect(pin) ? [['Mode', 'direct: only the first block']] : [],
  ...Object.entries(pin.metadata ?? {}).map(([key, value]) => [key, value && html`<a href="${link('pins', { q: `${key}=${value}` })}">${value}</a>`])])}</section>`;

/**
 * Reading content that no peer stores would start a search on the network.
 * @type {(pin: Pin, isStored: boolean) => Html | false}
 */
const content = (pin, isStored) => isStored && !isDirect(pin) && ['pin', 'meta-pin'].includes(pin.type) && contentSection(pin.cid, pin.name);

/** @param {Claim} claim */
const claimItem = ({ owner, role, ending }) => html`<li><b>${sentence(role)}</b> To end this claim, ${
  ending.split('"').map((part, i) => i % 2 ? html`<code>${part}</code>` : part)}.${
  owner.kind === 'site' && html` <a href="${link(`site/${owner.id}`)}">Show ${owner.id}</a>`}</li>`;

/** @type {View} */
export async function view(cid, query) {
  const [found, events] = await Promise.all([api.explain(cid), api.events({ cid, type: 'pin' })]), { pin, peers } = found;
  if (!pin) throw new Failure(404, 'the cluster has no pin with this CID');
  const { values: claims, cursor } = await api.claims(cid, query.cursor), path = `/ipfs/${cid}`;
  const name = pin.name || claims.find((claim) => claim.owner.tenant && claim.name)?.name || short(cid);
  const isStored = peers.some(({ status }) => status === 'pinned') || (pin.type === 'meta-pin' && found.class === 'replicated');
  const isFailing = peers.some(({ attempts, status }) => attempts && ['fetching', 'waiting', 'queued'].includes(status));
  const rows = peers.map((copy) => [peerLink(copy.id), statusText(copy.status), time(copy.since), copy.attempts || '',
    copy.error && `${copy.error}${copy.next_attempt ? `, next attempt ${clock(copy.next_attempt)}` : ''}`]);
  const { replication_factor_min: min, replication_factor_max: max } = pin;
  return [name, html`<section class="verdict"><a href="#/pins">Pins</a><h1><span>${wrapping(name)}</span></h1>
      <p><b class="${isFailing ? 'bad' : LEVEL[found.class]}">${found.cause === 'lost' ? 'Lost' : isFailing ? 'Failing' : CLASS[found.class] ?? 'Not checked'}</b>: ${found.message}. ${nextStep(found.hint)}</p>
      ${buttons(isStored && outside(gatewayUrl(path, pin.name), 'Open in gateway', 'button'), copyLink(path, pin.name), isFailing && act('retry', 'Retry now', cid),
        isEditable(pin) && act('edit', 'Edit…', cid), act('verify', 'Verify', cid, 'admin'), act('unpin', 'Unpin…', cid))}</section>
    <div class="columns">
      <div class="first">${content(pin, isStored)}${copiesSection(['Peer', 'State', 'Since', 'Attempts', 'Last error'], rows)}</div>
      ${factsSection(pin, found.size, [['Copies', max < 0 ? 'on every peer' : min === max ? max : `${min} to ${max}`]])}
      <div class="rest"><section><h2>Kept as <small>${count(pin.claims?.count ?? 1, 'claim')}</small></h2><ul class="names">${claims.map(claimItem)}</ul>
        ${pages(query.cursor && go(link(`pin/${cid}`), 'First'), cursor && go(link(`pin/${cid}`, { cursor }), 'More'))}</section>
        <section><h2>Events</h2>${timeline(events, true)}</section></div>
    </div>`, drawImage];
}

/** @type {View} */
export async function tenantView(cid) {
  const pin = await api.tenantPin(cid);
  if (!pin) throw new Failure(404, 'you have no pin with this CID');
  const holders = Object.values(pin.peer_map).filter(({ status }) => status !== 'remote'), name = pin.name || short(cid);
  const isStored = holders.some(({ status }) => status === 'pinned'), path = `/ipfs/${cid}`;
  const rows = holders.map(({ peername, status, error }) => [peername, statusText(status), error]);
  return [name, html`<section class="verdict"><a href="#/pins">Pins</a><h1><span>${wrapping(name)}</span></h1><p>${copies(pin)}</p>
      ${buttons(isStored && outside(gatewayUrl(path, pin.name), 'Open in gateway', 'button'), copyLink(path, pin.name),
        act('edit', 'Rename…', cid), act('unpin', 'Unpin…', cid))}</section>
    <div class="columns">
      <div class="first">${content(pin, isStored)}${copiesSection(['Peer', 'State', 'Last error'], rows)}</div>
      ${factsSection(pin, pin.size, [])}</div>`, drawImage];
}
