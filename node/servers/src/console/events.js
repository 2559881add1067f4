// Page "Events", and the events on the pages of pins and peers.
import * as api from './api.js';
import { clock, count, day, isToday, sentence, short } from './format.js';
import { html } from './html.js';
import { empty, go, options, pages, peerLink, peerOf, peerOptions, pinLink } from './parts.js';
import { link } from './state.js';

/** @type {Record<string, string>} */
const VERB = {
  'pin.added': 'pinned', 'pin.changed': 'changed', 'pin.moved': 'moved', 'pin.removed': 'unpinned', 'pin.expired': 'expired',
  'peer.joined': 'joined the cluster', 'peer.left': 'left the cluster', 'peer.down': 'went down', 'peer.up': 'is back', 'peer.cordoned': 'was cordoned',
  'peer.uncordoned': 'accepts pins again', 'peer.draining': 'is being drained', 'repair.paused': 'repair was paused', 'repair.resumed': 'repair was resumed',
};
const TYPES = [['', 'Cluster events'], ['peer', 'Peers'], ['repair', 'Repair'], ['record', 'Sites, names, tokens, rules'], ['problem', 'Problems'], ['pin', 'Pins']];

/** @typedef {ClusterEvent & {name?: string, times: number}} Line One event, or several adjacent events of one type. */

/**
 * Describes a line. The page of a pin does not repeat its name.
 * @type {(line: Line, isPinPage: boolean) => unknown}
 */
function describe({ type, peer, cid, detail, name, times }, isPinPage) {
  const [kind] = type.split('.'), verb = VERB[type] ?? type;
  if (peer && type.startsWith('problem.damage_')) return html`${peerLink(peer)}${cid && !isPinPage && html`, ${pinLink({ cid, name: short(cid) })}`}: ${detail}.`;
  if (kind === 'record') return sentence(`${type.slice('record.'.length)} ${detail}`);
  if (kind === 'problem') return `${type === 'problem.cleared' ? 'Solved: ' : ''}${sentence(detail)}`;
  if (kind !== 'pin' || !cid) return peer ? html`${peerOf(peer) ? peerLink(peer) : name || short(peer)} ${verb}.` : sentence(verb);
  if (times > 1) return `${count(times, 'pin')} ${verb}.`;
  const moved = type === 'pin.moved' ? ` to ${detail}` : '';
  return isPinPage ? sentence(verb + moved) : html`${pinLink({ cid, name: (!moved && detail) || short(cid) })} ${verb}${moved}.`;
}

/**
 * Shows events by day, the newest first. Adjacent events of pins become one line.
 * @param {ClusterEvent[]} events
 */
export function timeline(events, isPinPage = false) {
  if (!events.length) return html`<p class="quiet">None since this peer started.</p>`;
  const names = new Map(events.filter((e) => ['peer.joined', 'peer.left'].includes(e.type)).map((e) => [e.peer, e.detail]));
  /** @type {Line[]} */
  const lines = [];
  for (const event of events) {
    const last = lines.at(-1);
    if (!isPinPage && event.type.startsWith('pin.') && last?.type === event.type && day(last.time) === day(event.time)) last.times++;
    else lines.push({ ...event, name: names.get(event.peer), times: 1 });
  }
  return html`<ol class="timeline">${lines.map((line, i) => html`
    ${day(line.time) !== day(lines[i - 1]?.time ?? 0) && html`<li class="day">${isToday(line.time) ? 'Today' : day(line.time)}</li>`}
    <li><time datetime="${line.time}">${clock(line.time)}</time><span>${describe(line, isPinPage)}</span></li>`)}</ol>`;
}

/** @type {View} */
export async function view(_, query) {
  const events = await api.events(query);
  return ['Events', html`<h1 class="unseen">Events</h1>
    <form class="filters"><select name="type" aria-label="Type">${options(query.type, TYPES)}</select>
      <select name="peer" aria-label="Peer">${peerOptions(query.peer)}</select></form>
    ${events.length ? timeline(events) : empty('No events since this peer started')}
    ${pages(events.length >= 100 && go(link('events', { ...query, before: events.at(-1)?.index }), 'Older'))}`];
}
