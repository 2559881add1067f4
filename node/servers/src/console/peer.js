// Page of a peer, with its maintenance.
import * as api from './api.js';
import { ask } from './dialog.js';
import { timeline } from './events.js';
import { bytes, count, duration, number, time } from './format.js';
import { html } from './html.js';
import { Failure } from './http.js';
import { act, buttons, copyable, disk, facts, is, peerName, peerOf, peerState } from './parts.js';
import { link, state } from './state.js';

/** @param {string} id */
function member(id) {
  const peer = peerOf(id);
  if (!peer) throw new Failure(404, 'no peer of this cluster has this ID', 'perhaps the peer was removed');
  return peer;
}

/** @param {string} words */
const bad = (words) => html`<b class="bad">${words}</b>`;
/** @type {(title: string, lines: unknown[], ...buttons: unknown[]) => Html} */
const choice = (title, lines, ...all) => html`<li><h3>${title}</h3><ul>${lines.map((line) => line && html`<li>${line}</li>`)}</ul>${buttons(all)}</li>`;

/** @type {(peer: Peer, impact: Impact) => Html} Shows the choices for a peer, and their consequences in numbers. */
function maintenance(peer, { if_stopped: stopped, if_drained: drained }) {
  const { id } = peer, postpone = act('postpone', 'Postpone repair for 30 min', id, 'admin'), remove = act('removePeer', 'Remove…', id, 'admin');
  const uncounted = stopped.unavailable === null && 'The copies on other peers are not counted yet.';
  const lost = stopped.unavailable ? `${count(stopped.unavailable, 'pin has its', 'pins have their')} only copy here and would be lost.`
    : drained.trash > 0 && `It may have the only copy of ${count(drained.trash, 'pin')} in the trash.`;
  if (is(peer, 'down')) {
    const waits = state.cluster.repair?.peers.some((other) => other.peer === id && other.state === 'grace');
    return html`<section><h2>What to do</h2><ul class="choices">
      ${choice('Start it', ['Its copies count again as soon as it responds.',
        waits ? 'Postpone the repair if that takes longer.' : 'Surplus copies on other peers are then removed.'], waits && postpone)}
      ${choice('Remove it, if it is lost for good', lost
        ? [bad(lost),
          html`To accept the loss, run <code>ipfs-cluster-ctl peers rm --no-drain ${id}</code>.`]
        : uncounted ? [uncounted] : ['All its pins have a copy on another peer.', 'The cluster makes new copies of them.'], !stopped.unavailable && remove)}</ul></section>`;
  }
  return html`<section><h2>Maintenance</h2><ul class="choices">
    ${choice('Restart or update', [stopped.quorum ? 'The cluster stays writable meanwhile.' : bad('Nothing can be changed meanwhile: too few voting peers remain.'),
      stopped.unavailable ? bad(`${count(stopped.unavailable, 'pin')} cannot be read meanwhile.`) : uncounted || 'All pins can be read from other peers.',
      'Postpone repair first, so that no copies are made in vain.'], postpone)}
    ${choice('Cordon', [`It keeps its ${count(peer.pins, 'pin')} and serves them. New pins go to other peers.`, 'You can undo this at any time.'],
      peer.state.length < 2 && act('cordon', 'Cordon', id, 'admin'))}
    ${choice('Drain or remove', [`Its ${number(drained.pins)} pins${drained.bytes ? ` (${bytes(drained.bytes)})` : ''} are copied to other peers first${
      drained.seconds === null ? '' : `, which takes about ${duration(drained.seconds)}`}.`,
      drained.free_bytes !== null && html`The others have ${bytes(drained.free_bytes)} free${
        drained.bytes > 0 && html`: ${drained.free_bytes > drained.bytes ? 'enough' : bad('not enough')}`}.`,
      drained.no_target > 0 && bad(`${number(drained.no_target)} of ${number(drained.examined)} examined pins cannot move: add a peer first.`),
      drained.lost > 0 && bad(`No peer has a whole copy of ${count(drained.lost, 'pin')}, which can keep this peer from leaving.`),
      drained.trash > 0 && 'A removal also moves its content in the trash.', 'You can cancel until the last pin is copied.'], !is(peer, 'draining') && [act('drain', 'Drain…', id, 'admin'), remove])}</ul></section>`;
}

/** @type {View} */
export async function view(id) {
  const peer = member(id), [events, impact] = await Promise.all([api.events({ peer: id }), api.impact(id)]);
  const queue = [peer.queued && `${number(peer.queued)} waiting`, peer.failing && `${number(peer.failing)} failing`].filter(Boolean).join(', ');
  const busy = ['removing', 'draining', 'cordoned'].find((word) => is(peer, word));
  return [peerName(id), html`<section class="verdict"><a href="#/">Overview</a><h1>${peerName(id)}</h1><p>${peerState(peer)}</p>
      ${busy && buttons(act('uncordon', busy === 'cordoned' ? 'Uncordon' : 'Cancel', id, 'admin'))}</section>
    <div class="columns">
      <div class="first"><section class="figures">${facts([['Disk', disk(peer)], ['Pins', html`<a href="${link('pins', { peer: id })}">${number(peer.pins)}</a>`],
        ['Queue', peer.queued === null ? 'Unknown' : queue || 'Empty']])}</section>${maintenance(peer, impact)}</div>
      <div class="side"><section><h2>Events</h2>${timeline(events)}</section>
        <section><h2>Peer</h2>${facts([['Peer ID', copyable(id)], ['Role', peer.role], ['Version', peer.version ?? 'unknown'],
          ['All copies hashed', time(peer.verified_at) ?? 'unknown']])}</section></div>
    </div>`];
}

/** @type {Actions} */
export const actions = {
  postpone: (id) => api.cordon(id, '30m'),
  cordon: (id) => api.cordon(id),
  uncordon: (id) => api.uncordon(id),
  drain: (id) => ask({
    title: `Drain ${peerName(id)}?`, label: `Drain ${peerName(id)}`, danger: true, send: () => api.drain(id),
    content: html`<p>Its ${count(member(id).pins, 'pin')} move to other peers. It stays in the cluster and gets no new pins.</p>`,
  }),
  async removePeer(id) {
    const peer = member(id), isDown = is(peer, 'down');
    const isRemoved = await ask({
      title: `Remove ${peerName(id)} from the cluster?`, label: `Remove ${peerName(id)}`, danger: true, send: () => api.removePeer(id),
      content: html`<p>${isDown ? 'It leaves at once. The cluster makes new copies of its pins.' : `Its ${count(peer.pins, 'pin')} move to other peers. Then it leaves.`}</p>`,
    });
    if (isRemoved && isDown) location.hash = '#/';
  },
};
