// Page "Verification", for one pin or for all pins.
import * as api from './api.js';
import { age, bytes, count, number, short, time } from './format.js';
import { html } from './html.js';
import { act, buttons, mark, peerLink, pinLink, table } from './parts.js';
import { link } from './state.js';

/** @type {Record<string, string>} */
const STATE = { not_started: 'Not started', running: 'Running', paused: 'Paused with the repair', waiting: 'Waiting', done: 'Done', canceled: 'Canceled' };
/** @param {VerifyingPeer} peer */
const isVerifying = ({ state }) => ['running', 'paused', 'waiting'].includes(state);

/** @type {(peers: Peer[]) => string} Tells since when the peers have hashed all of their copies. */
export function lastVerified(peers) {
  const [oldest] = peers.map((p) => p.verified_at ?? '').sort();
  return oldest ? `Each copy was hashed within the last ${age(oldest)}.` : 'Not all peers have hashed their copies yet.';
}

/** @type {(peers: VerifyingPeer[]) => [level: string, conclusion: string]} Calls only those copies whole that the peers have read. */
function verdict(peers) {
  const [whole, repaired, damaged, unread] = ['whole', 'repaired', 'damaged', 'unread'].map((key) => peers.reduce((sum, p) => sum + p.copies[key], 0));
  const open = peers.filter((p) => p.state !== 'done').map((p) => p.name), copies = (/** @type {number} */ n) => count(n, 'copy is', 'copies are');
  if (damaged) return ['bad', `${copies(damaged)} damaged.`];
  if (peers.some(isVerifying)) return ['', 'The peers hash their copies.'];
  if (!peers.some((p) => p.requested_at)) return ['', 'No verification was started.'];
  if (open.length) return ['warn', `Not verified: ${open.join(', ')}.`];
  if (unread) return ['warn', `${copies(unread)} not readable.`];
  return whole + repaired ? ['good', `${copies(whole + repaired)} whole.`] : ['warn', 'No copy was read.'];
}

/** @param {VerifyingPeer} p */
function peerRow(p) {
  const examined = Object.values(p.copies).reduce((a, b) => a + b), results = Object.entries(p.copies).filter(([, n]) => n);
  return [peerLink(p.id), html`${STATE[p.state] ?? 'Unknown'}${p.error && `: ${p.error}`} ${time(p.ended_at)}${
    isVerifying(p) && p.total > 0 && html`<progress max="${p.total}" value="${examined}" aria-label="Copies done on ${p.name}"></progress>`}`,
  p.requested_at && [...results.map(([result, n]) => `${number(n)} ${result}`), `${bytes(p.bytes)} hashed`].join(', ')];
}

/** @type {View} */
export async function view(cid) {
  const { peers } = await api.verification(cid), [level, conclusion] = verdict(peers);
  const failures = peers.flatMap((p) => p.failures.map((failure) => [pinLink(failure), peerLink(p.id), failure.error]));
  return ['Verification', html`<section class="verdict"><a href="${link(cid && `pin/${cid}`)}">${cid ? short(cid) : 'Overview'}</a><h1>${mark(level)}${conclusion}</h1>
      <p>The peers read each copy of ${cid ? 'this pin' : 'all pins'}, compare it with its CID, and repair damage.</p>
      ${buttons(peers.some(isVerifying) ? act('cancelVerify', 'Cancel', cid, 'admin') : act('verify', 'Verify now', cid, 'admin'))}</section>
    <section><h2>Peers</h2>${table('cards', ['Peer', 'State', 'Copies'], peers.map(peerRow))}</section>
    ${failures.length > 0 && html`<section><h2>Damaged and unread copies</h2>${table('cards', ['Pin', 'Peer', 'Cause'], failures)}</section>`}`];
}

/** @type {Actions} */
export const actions = {
  async verify(cid) {
    await api.verification(cid, 'POST');
    location.hash = link(cid ? `verify/${cid}` : 'verify');
  },
  cancelVerify: (cid) => api.verification(cid, 'DELETE'),
};
