// The console: text, parts, views, actions, start. All data comes from `api` (api.js).
'use strict';

const $ = (selector, inside = document) => inside.querySelector(selector);
const main = $('#main'), dialog = $('#dialog');
let cluster;                                  // the latest response of api.overview()
const pins = new Map(), selected = new Set(); // pins on this page and selected ones, by CID; CIDs of the selected ones
const previous = new Map();                   // cursor of a page of pins -> cursor of the page before it
const uploads = [];
const SELECTED_MAX = 10000;
/** Sets an entry of a map that keeps the latest 500. */
const keep = (map, key, value) => {
  map.delete(key);
  map.set(key, value);
  if (map.size > 500) map.delete(map.keys().next().value);
};

// ---- Text ------------------------------------------------------------------------------------------------
// `html` escapes every value except other `html`: names, metadata and errors come from strangers.

class Html { constructor(text) { this.text = text; } }
const text = (v) => v instanceof Html ? v.text : Array.isArray(v) ? v.map(text).join('')
  : v == null || v === false ? '' : String(v).replace(/[&<>"']/g, (c) => `&#${c.charCodeAt()};`);
const html = (strings, ...values) => new Html(strings.map((s, i) => s + text(values[i])).join(''));

const number = (n) => n?.toLocaleString('en') ?? '…';  // numbers that the peer does not know yet are null
const count = (n, one, more = `${one}s`) => `${number(n)} ${n === 1 ? one : more}`;
const bytes = (n) => {
  const unit = Math.min(Math.floor(Math.log10(Math.max(n, 1)) / 3), 5), size = n / 1000 ** unit;
  return `${size >= 100 ? Math.round(size) : Number(size.toPrecision(2))} ${['B', 'kB', 'MB', 'GB', 'TB', 'PB'][unit]}`;
};
const duration = (seconds) => {
  const minutes = Math.max(Math.round(seconds / 60), 1);
  return minutes < 60 ? `${minutes} min` : minutes < 2880 ? `${Math.round(minutes / 60)} h` : `${Math.round(minutes / 1440)} days`;
};
const age = (at) => duration((Date.now() - Date.parse(at)) / 1000);
const day = (at) => new Date(at).toLocaleDateString('en-GB', { day: 'numeric', month: 'short', year: 'numeric' });
const clock = (at) => new Date(at).toLocaleTimeString('en-GB', { hour: '2-digit', minute: '2-digit' });
const isToday = (at) => day(at) === day(Date.now());
const isSet = (at) => Date.parse(at) > 0;  // Go's zero time is the year 1
const time = (at) => at && html`<time datetime="${at}" title="${day(at)}, ${clock(at)}">${isToday(at) ? clock(at) : day(at)}</time>`;
/** Lets a long name wrap after punctuation. */
const wrapping = (name) => name.split(/(?<=[/_.-])/).map((part) => html`${part}<wbr>`);
const short = (id) => `${id.slice(0, 9)}…${id.slice(-6)}`;
/** Turns a message of the API into a sentence. Peer names keep their case. */
const sentence = (message) => {
  const isName = !/^[a-z]+\b(?!-)/.test(message) || cluster?.peers.some((p) => p.name && message.startsWith(p.name));
  return message && `${isName ? message[0] : message[0].toUpperCase()}${message.slice(1)}.`;
};
/** Shows a next step. Its command comes last, after a colon; a page that has a button for the step omits it. */
const nextStep = (hint, hasButton) => {
  const [step, command] = (hint ?? '').replaceAll('`', '').split(/: (?=ipfs-cluster-)/);
  return command && !hasButton ? html`${sentence(step).slice(0, -1)}: <code>${command}</code>` : sentence(step);
};

// ---- Parts -----------------------------------------------------------------------------------------------

const link = (view, query = {}) => {
  const given = Object.entries(query).filter(([, value]) => value);
  return `#/${view}${given.length ? `?${new URLSearchParams(given)}` : ''}`;
};
const named = (p) => ({ ...p, name: p.name || short(p.id) });
const peerOf = (id) => named(cluster.peers.find((p) => p.id === id) ?? { id, state: [] });
const peerLink = (id) => html`<a href="${link(`peer/${id}`)}">${peerOf(id).name}</a>`;
const pinLink = (p) => html`<a href="${link(`pin/${p.cid}`)}" title="${p.name}">${p.name || 'No name'}</a>`;
const copyable = (value, shown = value) => html`<code>${shown}</code>
  <button class="plain" data-do="copy" data-value="${value}" aria-label="Copy ${short(value)}">Copy</button>`;
const options = (now, list) => list.map(([value, label]) =>
  html`<option value="${value}"${value === now && new Html(' selected')}>${label}</option>`);
const peerOptions = (now) => options(now, [['', 'Any peer'], ...cluster.peers.map((p) => [p.id, peerOf(p.id).name])]);
const facts = (list) => html`<dl>${list.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;
/** A button that changes something. `scope` is the least right that the action needs. */
const act = (name, label, value, scope = 'pin') =>
  html`<button class="write ${scope}" data-do="${name}"${value && html` data-value="${value}"`}>${label}</button>`;

/** A table that stays one for screen readers where the style shows its rows as blocks. */
const table = (name, heads, rows) => html`<table role="table" class="${name}">
  <thead role="rowgroup"><tr role="row">${heads.map((h) => html`<th role="columnheader">${h}</th>`)}</tr></thead>
  <tbody role="rowgroup">${rows.map((cells) =>
    html`<tr role="row">${cells.map((cell) => html`<td role="cell">${cell}</td>`)}</tr>`)}</tbody></table>`;

const disk = ({ total_bytes: total, free_bytes: free }) => free === null ? html`<span class="quiet">Unknown</span>`
  : html`<span class="disk ${free < 0.05 * total ? 'bad' : free < 0.1 * total ? 'warn' : ''}">${total && html`
    <progress aria-hidden="true" max="${total}" value="${total - free}"></progress>`}
    <span>${bytes(free)} free${total && html` <small>of ${bytes(total)}</small>`}</span></span>`;

const is = (p, word) => p.state.includes(word);
/** Number of pins that have to leave a peer. Those that every peer holds do not. */
const pinsLeft = (p) => count(cluster.repair?.peers.find((other) => other.peer === p.id)?.pins ?? p.pins, 'pin');
const peerState = (p) => is(p, 'down') ? html`<b class="warn">Down${p.down_since && ` for ${age(p.down_since)}`}</b>`
  : is(p, 'removing') ? html`<b class="warn">Leaving, ${pinsLeft(p)} left</b>`
    : is(p, 'draining') ? html`<b class="warn">Draining, ${pinsLeft(p)} left</b>`
      : is(p, 'cordoned') ? html`<b class="warn">Cordoned${p.cordoned_until && ` until ${clock(p.cordoned_until)}`}</b>`
        : is(p, 'unknown') ? html`<b class="warn">Unknown</b>` : 'Up';

/** Replica classes and their names. `failing` is a filter of its own. */
const CLASS = { replicated: 'Complete', under_replicated: 'Missing a copy', unavailable: 'Unavailable', pending: 'Being fetched' };
const LEVEL = { under_replicated: 'warn', unavailable: 'bad', critical: 'bad', warning: 'warn', info: 'info' };
/** Statuses of the copies of a pin, and whether they are problems. */
const STATUS = {
  pinned: ['Stored'], fetching: ['Fetching'], queued: ['Waiting'], waiting: ['Failed, will be retried', 'bad'], down: ['Peer does not respond', 'bad'],
  ipfs_unreachable: ['IPFS node does not respond', 'bad'],
};

/** The copies of a pin: one mark for each peer that should have one, then the same in words. */
function copies(pin) {
  const all = Object.entries(pin.peer_map).map(([id, p]) => ({ ...p, id })), is = (status) => (p) => p.status === status;
  const first = (test) => { const found = all.find(test); return found && (cluster.tenant && found.peername || peerOf(found.id).name); };
  const failed = first((p) => p.status === 'pin_error' || (p.attempt_count > 0 && ['pinning', 'pin_queued'].includes(p.status)));
  const there = all.filter(is('pinned')).length, coming = first(is('pinning')), down = first(is('cluster_error'));
  if (all.some(is('sharded'))) return 'In shards';
  const order = { pinned: 'there', pinning: 'coming' }, marks = all.map((p) => order[p.status] ?? '').sort((a, b) => b.localeCompare(a));
  const why = failed ? `fails on ${failed}` : coming ? `${there ? 'copying to' : 'being fetched by'} ${coming}`
    : down ? `${down} does not respond` : there < all.length && 'waiting';
  return html`<span class="copies ${failed ? 'bad' : LEVEL[pin.class] ?? (pin.class === 'pending' && 'quiet')}">
    ${all.length <= 5 && html`<span class="marks" aria-hidden="true">${marks.map((mark) => html`<i class="${mark}"></i>`)}</span>`}
    <span>${there ? count(there, 'copy', 'copies') : 'No copy'}${why && `, ${why}`}</span></span>`;
}

const EVENT = {
  'pin.added': 'pinned', 'pin.changed': 'changed', 'pin.moved': 'moved', 'pin.removed': 'unpinned', 'pin.expired': 'expired',
  'peer.joined': 'joined the cluster', 'peer.left': 'left the cluster', 'peer.down': 'went down', 'peer.up': 'is back', 'peer.cordoned': 'was cordoned',
  'peer.uncordoned': 'accepts pins again', 'peer.draining': 'is being drained', 'repair.paused': 'repair was paused', 'repair.resumed': 'repair was resumed',
};
/** The words of an event, or of several adjacent events of one type. The page of a pin does not repeat its name. */
function eventText({ type, peer, cid, detail, name, times }, isPinPage) {
  const [kind] = type.split('.'), what = EVENT[type] ?? type;
  if (type.startsWith('problem.damage_')) return html`${peerLink(peer)}${cid && !isPinPage && html`, ${pinLink({ cid, name: short(cid) })}`}: ${detail}.`;
  if (kind === 'record') return sentence(`${type.slice('record.'.length)} ${detail}`);
  if (kind === 'problem') return `${type === 'problem.cleared' ? 'Solved: ' : ''}${sentence(detail)}`;
  if (kind !== 'pin') return peer ? html`${peerOf(peer).role ? peerLink(peer) : name || short(peer)} ${what}.` : sentence(what);
  if (times > 1) return `${count(times, 'pin')} ${what}.`;
  const moved = type === 'pin.moved' && ` to ${detail}`;
  return isPinPage ? html`${sentence(what).slice(0, -1)}${moved}.` : html`${pinLink({ cid, name: moved ? short(cid) : detail || short(cid) })} ${what}${moved}.`;
}
/** Events by day, the newest first. Adjacent events of pins become one line. */
function timeline(events, isPinPage) {
  const lines = [], names = new Map(events.filter((e) => ['peer.joined', 'peer.left'].includes(e.type)).map((e) => [e.peer, e.detail])); // also of former peers
  for (const e of events) {
    const last = lines.at(-1);
    if (!isPinPage && e.type.startsWith('pin.') && last?.type === e.type && day(last.time) === day(e.time)) last.times++;
    else lines.push({ ...e, name: names.get(e.peer), times: 1 });
  }
  return html`<ol class="timeline">${lines.map((e, i) => html`
    ${day(e.time) !== day(lines[i - 1]?.time ?? 0) && html`<li class="day">${isToday(e.time) ? 'Today' : day(e.time)}</li>`}
    <li><time datetime="${e.time}">${clock(e.time)}</time><span>${eventText(e, isPinPage)}</span></li>`)}</ol>`;
}

// ---- Views: each returns its title and its content ---------------------------------------------------------

/** Tells when missing copies are made. */
function repairText(repair) {
  const reason = cluster.peers.reduce((reason, p) => reason.replaceAll(p.id, peerOf(p.id).name), repair?.paused ?? '');
  const paused = repair?.paused_until ? `until ${clock(repair.paused_until)}` : reason && `because ${reason}`;
  const lost = repair?.peers.filter((p) => p.state !== 'draining') ?? [], waiting = lost.filter((p) => p.state === 'grace');
  return !repair ? '' : !repair.enabled ? 'Repair is turned off.' : paused ? `Repair is paused ${paused}.`
    : waiting.length ? `If ${waiting.map((p) => p.name).join(' or ')} is not back by ${clock(waiting[0].repair_at)}, the cluster makes new copies.`
      : `New copies are being made${lost.some((p) => p.seconds) ? `, about ${duration(Math.max(...lost.map((p) => p.seconds)))} left` : ''}.`;
}

/** Whether the content is safe, in one sentence; then what that means. */
function verdict({ pins: n, quorum, voters, voters_up: up, repair, problems }) {
  if (n?.lost) {
    return ['bad', `${count(n.lost, 'pin has', 'pins have')} lost all copies.`,
      'No peer has this content any more. Add the originals again, or connect an IPFS node that has them.'];
  }
  const isUnknown = !n || problems.some((p) => p.code === 'status_unknown');
  if (!quorum) {
    return ['bad', n?.unavailable ? 'Some content cannot be read, and nothing can be changed.'
      : isUnknown ? 'Nothing can be changed, and the copies are not known.' : 'Your content can be read, but nothing can be changed.',
    `Only ${up} of ${voters} voting peers respond. Start the others: ${Math.floor(voters / 2) + 1} are needed for uploads, changes and repair.`];
  }
  if (isUnknown && !n?.unavailable) return ['warn', 'The pins are being counted.', 'It is not known yet whether your content is safe, because a peer has just started.'];
  if (!n.total) return ['', 'Nothing is pinned yet.', 'Drop files on this page, or add the CIDs of content that is on IPFS.'];
  if (n.unavailable) {
    return ['bad', `${count(n.unavailable, 'pin')} cannot be read now.`,
      `They were not deleted: the peers that store them are down. The other ${number(n.total - n.unavailable)} can be read.`];
  }
  if (n.without_copy) {
    return ['warn', `${count(n.without_copy, 'pin has', 'pins have')} no copy yet.`,
      'The content has not been found. Keep the machine or service on line that has it.'];
  }
  if (n.under_replicated) {
    return ['warn', `Your content is safe, but ${count(n.under_replicated, 'pin is', 'pins are')} missing a copy.`,
      `Each of them can be read from another peer. ${repairText(repair)}`];
  }
  if (problems.some((p) => p.code === 'verification_overdue')) {
    return ['warn', 'It is not known whether all copies are whole.', 'All pins have their copies, but a peer has not hashed them in time.'];
  }
  if (!n.replicated) return ['', 'Your content is being fetched.', `${count(n.pending, 'pin')} will be safe as soon as the peers have copied the content.`];
  return ['good', 'Your content is safe.', `${count(n.replicated, 'pin has all its', 'pins have all their')} copies${
    n.pending ? `, ${number(n.pending)} ${n.pending === 1 ? 'is' : 'are'} being fetched` : ''}.`];
}

/** The page on which a problem can be examined. */
const problemLink = ({ code, peer }) => {
  if (code === 'site_unpinned') return html`<a class="button" href="#/sites">Show sites</a>`;
  if (code === 'verification_overdue') return html`<a class="button" href="#/verify">Open verification</a>`;
  const filter = { pins_lost: 'unavailable', pins_unavailable: 'unavailable', pins_failing: 'failing', no_target: 'under_replicated' }[code];
  const [to, label] = peer ? [link(`peer/${peer}`), `Open ${peerOf(peer).name}`] : filter ? [link('pins', { show: filter }), 'Show pins'] : [];
  return to && html`<a class="button" href="${to}">${label}</a>`;
};

const views = {
  async overview() {
    const [level, conclusion, more] = verdict(cluster), { pins: n, repair, peers, quorum } = cluster;
    // Without a quorum, quorum_lost names the peers, and there is no repair.
    const problems = cluster.problems.filter((p) => quorum || !['peer_down', 'repair_paused'].includes(p.code));
    const row = (show, label, value, level) => value > 0 && html`<li><a href="${link('pins', { show })}">${label}</a><b class="${level}">${number(value)}</b></li>`;
    const moving = (quorum && repair?.peers.filter((p) => p.state !== 'grace' && p.pins > 0)) || [];
    const sum = (key) => peers.reduce((total, p) => total + p[key], 0);
    return ['Overview', html`
      <section class="verdict"><h1>${level && html`<i class="mark ${level}"></i>`}${conclusion}</h1><p>${more}</p></section>
      <div class="columns">
        ${problems.length > 0 && html`<section class="first"><h2>Needs attention</h2><ul class="alerts">${problems.map((p) => html`
          <li><i class="mark ${LEVEL[p.severity]}"></i><p><b>${sentence(p.message)}</b> ${nextStep(p.hint, problemLink(p))}</p>
            ${problemLink(p)}</li>`)}</ul></section>`}
        <div class="side">
          ${n?.total > 0 && html`<section><h2>Pins <small>${number(n.total)}</small></h2><ul class="counts">
            ${Object.entries(CLASS).map(([key, label]) => row(key, label, n[key], LEVEL[key]))}${row('failing', 'Failing', n.failing, 'bad')}</ul></section>
            <section><h2>Verification</h2><p>${lastVerified(peers)}</p><a class="button" href="#/verify">Open verification</a></section>`}
          ${moving.map((p) => html`<section><h2>${p.state === 'draining' ? `Moving pins away from ${p.name}` : `Replacing the copies on ${p.name}`}</h2>
            <progress max="${p.pins + p.moved}" value="${p.moved}" aria-label="Pins done"></progress>
            <p>${number(p.moved)} of ${count(p.pins + p.moved, 'pin')} done${p.seconds !== null && `, about ${duration(p.seconds)} left`}${p.no_target > 0
              && html`. <b class="warn">No peer can take ${number(p.no_target)} of them</b>`}.</p></section>`)}
        </div>
        <section class="rest"><h2>Peers <small>${peers.filter((p) => is(p, 'up')).length} of ${peers.length} up, ${bytes(sum('free_bytes'))} free</small></h2>
          ${table('peers', ['Peer', 'State', 'Disk', 'Pins', 'Role'], peers.map((p) => [peerLink(p.id), peerState(p), disk(p), number(p.pins), p.role]))}</section>
      </div>`];
  },

  async pins(_, query) {
    const { pins: found, cursor } = await api.pins(query), { q, show, peer } = query;
    for (const cid of pins.keys()) if (!selected.has(cid)) pins.delete(cid);
    found.forEach((p) => pins.set(p.cid, p));
    if (cursor) keep(previous, cursor, query.cursor);
    const to = (next, label) => html`<a class="button" href="${link('pins', { ...query, cursor: next })}">${label}</a>`;
    const box = (label, value, on) =>
      html`<input type="checkbox" aria-label="${label}" data-do="select" value="${value}"${on && new Html(' checked')}>`;
    const all = box('Select all', '', found.every((p) => selected.has(p.cid)));
    const rows = found.map((p) => [box(`Select ${p.name || p.cid}`, p.cid, selected.has(p.cid)), pinLink(p),
      copyable(p.cid, short(p.cid)), copies(p), p.size ? bytes(p.size) : '', time(p.created)]);
    const total = q || (show && peer) ? null : peer ? peerOf(peer).pins : cluster.pins?.[show || 'total'];
    const none = cursor ? html`<h2>Nothing found so far</h2>${to(cursor, 'Continue search')}`
      : q || show || peer ? html`<h2>No matching pins</h2><a class="button" href="#/pins">Show all pins</a>`
        : html`<h2>Nothing is pinned yet</h2><p>Drop files here, or add the CIDs of content that is on IPFS.</p>${act('add', 'Add content')}`;
    return ['Pins', html`<h1 class="unseen">Pins</h1>
      <form class="filters" role="search">
        <input type="search" name="q" value="${q}" placeholder="Part of a name, CID or key=value" aria-label="Search" aria-keyshortcuts="Control+K">
        <select name="show" aria-label="Status">${options(show, [['', 'All pins'], ...Object.entries(CLASS), ['failing', 'Failing']])}</select>
        <select name="peer" aria-label="Peer" class="operator">${peerOptions(peer)}</select>
        <span class="quiet" role="status">${total != null && count(total, 'pin')}</span></form>
      ${rows.length ? table('pins', [all, 'Name', 'CID', 'Copies', 'Size', 'Pinned'], rows) : html`<div class="empty">${none}</div>`}
      <nav class="pages" aria-label="Pages">${query.cursor && to(previous.get(query.cursor), 'Back')} ${rows.length > 0 && cursor && to(cursor, 'More')}</nav>
      ${selected.size > 0 && html`<div class="selected" role="region" aria-label="Selected pins"><b>${count(selected.size, 'pin')} selected</b>
        ${!cluster.tenant && act('retry', 'Retry')}${act('unpin', 'Unpin…')}<button class="plain" data-do="clear">Clear</button></div>`}`];
  },

  async pin(cid, query) {
    const [p, events] = await Promise.all([api.explain(cid), api.events({ cid, type: 'pin' })]), { pin } = p;
    if (!pin) throw Object.assign(new Error('The cluster has no pin with this CID.'), { status: 404 });
    pins.set(cid, pin);
    const { values: claims, cursor } = await api.claims(cid, query.cursor), total = pin.claims?.count ?? 1;
    const to = (next, label) => html`<a class="button" href="${link(`pin/${cid}`, { cursor: next })}">${label}</a>`;
    const has = (status) => p.peers.some((copy) => copy.status === status), name = pin.name || short(cid);
    const isFailing = p.peers.some((copy) => copy.attempts > 0 && ['fetching', 'waiting', 'queued'].includes(copy.status));
    const status = ([label, level]) => html`<span class="${level}">${label}</span>`;
    const rows = p.peers.map((copy) => [peerLink(copy.id), status(STATUS[copy.status] ?? [copy.status]), time(copy.since),
      copy.attempts > 0 && copy.attempts, copy.error && html`${copy.error}${copy.next_attempt && html`, next attempt ${clock(copy.next_attempt)}`}`]);
    const columns = rows.some((row) => row.slice(2).some(Boolean)) ? 5 : 2; // without troubles there is nothing more to show
    const metadata = Object.entries(pin.metadata ?? {}).map(([key, value]) => [key, html`<a href="${link('pins', { q: `${key}=${value}` })}">${value}</a>`]);
    const { replication_factor_min: min, replication_factor_max: max } = pin;
    return [name, html`
      <section class="verdict"><a href="#/pins">Pins</a><h1>${wrapping(name)}</h1>
        <p><b class="${isFailing ? 'bad' : LEVEL[p.class]}">${p.cause === 'lost' ? 'Lost' : isFailing ? 'Failing' : CLASS[p.class]}</b>: ${p.message}. ${nextStep(p.hint)}</p><div class="actions">
        ${cluster.gateway && has('pinned')
          && html`<a class="button" href="${cluster.gateway}/ipfs/${cid}${pin.name && `?${new URLSearchParams({ filename: pin.name })}`}" target="_blank" rel="noreferrer">Open in gateway</a>`}
        ${isFailing && act('retry', 'Retry now', cid)}${act('verify', 'Verify', cid, 'admin')}${act('unpin', 'Unpin…', cid)}</div></section>
      <div class="columns">
        <section class="first"><h2>Copies</h2>${table('replicas', ['Peer', 'State', 'Since', 'Attempts', 'Last error'].slice(0, columns), rows.map((row) => row.slice(0, columns)))}</section>
        <section class="side"><h2>Pin</h2>${facts([['CID', copyable(cid)], ['Size', p.size ? bytes(p.size) : 'not known yet'],
          ['Pinned', time(pin.timestamp)], ['Expires', isSet(pin.expire_at) ? time(pin.expire_at) : 'never'],
          ['Copies', max < 0 ? 'on every peer' : min === max ? max : `${min} to ${max}`], ...metadata])}</section>
        <div class="rest"><section><h2>Kept as <small>${count(total, 'claim')}</small></h2>
          <ul class="names">${claims.map((claim) => html`<li><b>${sentence(claim.role)}</b> To end this claim, ${claim.ending}.</li>`)}</ul>
          ${(query.cursor || cursor) && html`<nav class="pages" aria-label="Pages">${query.cursor && to('', 'First')} ${cursor && to(cursor, 'More')}</nav>`}</section>
          <section><h2>Events</h2>${events.length ? timeline(events, true) : 'None since this peer started.'}</section></div>
      </div>`];
  },

  async peer(id) {
    const p = peerOf(id);
    if (!p.role) throw Object.assign(new Error('No peer of this cluster has this ID. Perhaps it was removed.'), { status: 404 });
    const [events, impact] = await Promise.all([api.events({ peer: id }), api.impact(id)]);
    const queue = [[p.queued, 'waiting'], [p.failing, 'failing']].filter(([n]) => n);
    const busy = ['removing', 'draining', 'cordoned'].find((word) => is(p, word));
    return [p.name, html`
      <section class="verdict"><a href="#/">Overview</a><h1>${p.name}</h1><p>${peerState(p)}</p>
        ${busy && html`<div class="actions">${act('uncordon', busy === 'cordoned' ? 'Uncordon' : 'Cancel', id, 'admin')}</div>`}</section>
      <div class="columns">
        <div class="first"><section class="figures">${facts([['Disk', disk(p)], ['Pins', html`<a href="${link('pins', { peer: id })}">${number(p.pins)}</a>`],
          ['Queue', p.queued === null ? 'Unknown' : queue.map(([n, what]) => `${number(n)} ${what}`).join(', ') || 'Empty']])}</section>
          ${maintenance(p, impact)}</div>
        <div class="side"><section><h2>Events</h2>${events.length ? timeline(events) : 'None since this peer started.'}</section>
          <section><h2>Peer</h2>${facts([['Peer ID', copyable(id)], ['Role', p.role], ['Version', p.version ?? 'unknown'],
            ['All copies hashed', time(p.verified_at) || 'unknown']])}</section></div>
      </div>`];
  },

  sites: sitesView,
  tenants: tenantsView,
  verify: verifyView,

  async events(_, query) {
    const events = await api.events(query);
    const types = [['', 'Cluster events'], ['peer', 'Peers'], ['repair', 'Repair'], ['record', 'Sites, names, tokens, rules'], ['problem', 'Problems'], ['pin', 'Pins']];
    return ['Events', html`<h1 class="unseen">Events</h1>
      <form class="filters"><select name="type" aria-label="Type">${options(query.type, types)}</select>
        <select name="peer" aria-label="Peer">${peerOptions(query.peer)}</select></form>
      ${events.length ? timeline(events) : html`<div class="empty"><h2>No events since this peer started</h2></div>`}
      ${events.length >= 100 && html`<nav class="pages" aria-label="Pages">
        <a class="button" href="${link('events', { ...query, before: events.at(-1).index })}">Older</a></nav>`}`];
  },
};

const tenantViews = { overview: () => tenantHome(cluster.tenant), pins: views.pins, pin: tenantPinView, sites: sitesView };

/** What can be done with a peer, and the consequences in numbers. */
function maintenance(p, { if_stopped: stopped, if_drained: drained }) {
  const bad = (words) => html`<b class="bad">${words}</b>`;
  const choice = (title, lines, buttons) => html`<li><h3>${title}</h3><ul>${lines.map((line) => line && html`<li>${line}</li>`)}</ul>${buttons}</li>`;
  if (is(p, 'down')) {
    const waits = cluster.repair?.peers.some((o) => o.peer === p.id && o.state === 'grace');
    return html`<section><h2>What to do</h2><ul class="choices">
      ${choice('Start it', ['Its copies count again as soon as it responds.',
        waits ? 'Postpone the repair if that takes longer.' : 'Surplus copies on other peers are then removed.'],
        waits && act('postpone', 'Postpone repair for 30 min', p.id, 'admin'))}
      ${choice('Remove it, if it is lost for good', stopped.unavailable
        ? [bad(`${count(stopped.unavailable, 'pin has its', 'pins have their')} only copy here and would be lost.`)]
        : ['All its pins have a copy on another peer.', 'The cluster makes new copies of them.'],
      !stopped.unavailable && act('remove', 'Remove…', p.id, 'admin'))}</ul></section>`;
  }
  return html`<section><h2>Maintenance</h2><ul class="choices">
    ${choice('Restart or update', [stopped.quorum ? 'The cluster stays writable meanwhile.' : bad('Nothing can be changed meanwhile: too few voting peers remain.'),
      stopped.unavailable ? bad(`${count(stopped.unavailable, 'pin')} cannot be read meanwhile.`) : 'All pins can be read from other peers.',
      'Postpone repair first, so that no copies are made in vain.'], act('postpone', 'Postpone repair for 30 min', p.id, 'admin'))}
    ${choice('Cordon', [`It keeps its ${number(p.pins)} pins and serves them. New pins go to other peers.`, 'You can undo this at any time.'],
      p.state.length < 2 && act('cordon', 'Cordon', p.id, 'admin'))}
    ${choice('Drain or remove', [`Its ${number(drained.pins)} pins${drained.bytes ? ` (${bytes(drained.bytes)})` : ''
      } are copied to other peers first${drained.seconds === null ? '' : `, which takes about ${duration(drained.seconds)}`}.`,
      drained.free_bytes !== null && html`The others have ${bytes(drained.free_bytes)} free${drained.bytes > 0 && html`: ${drained.free_bytes > drained.bytes ? 'enough' : bad('not enough')}`}.`,
      drained.no_target > 0 && bad(`${number(drained.no_target)} of ${number(drained.examined)} examined pins cannot move: add a peer first.`),
      'You can cancel until the last pin is copied.'],
    !is(p, 'draining') && [act('drain', 'Drain…', p.id, 'admin'), ' ', act('remove', 'Remove…', p.id, 'admin')])}
  </ul></section>`;
}

// ---- Actions: `data-do` names them ---------------------------------------------------------------------------

/** Opens the dialog. Resolves to its form when it is sent, and to nothing when it is closed. */
function openDialog(title, content, label, kind = 'main') {
  dialog.innerHTML = text(html`<form method="dialog"><h2 id="dialog-title">${title}</h2>${content}
    <footer><button class="${kind}" value="yes">${label}</button>
      <button value="" formnovalidate${kind === 'danger' && new Html(' autofocus')}>Cancel</button></footer></form>`);
  dialog.returnValue = '';
  dialog.showModal();
  return new Promise((resolve) => { dialog.onclose = () => resolve(dialog.returnValue && new FormData($('form', dialog))); });
}

/** Shows a message for ten seconds, with a button if it can be undone. */
function notify(message, undo) {
  const toast = $('#toast');
  toast.innerHTML = text(html`${message}${undo && html` <button class="plain">Undo</button>`}`);
  if (undo) $('button', toast).onclick = () => { toast.textContent = ''; undo().catch(notifyError).then(render); };
  clearTimeout(notify.timer);
  notify.timer = setTimeout(() => { toast.textContent = ''; }, 10000);
}

const notifyError = (error) => notify(html`Failed: ${error.message}. ${nextStep(error.hint)}`);

/** Tells which pins an unpin removes, and why the others stay. */
function unpinQuestion(cids, { kept, failed }) {
  const name = (cid) => pins.get(cid)?.name || short(cid);
  const list = (items, item) => html`<ul class="names">${items.slice(0, 5).map((one) => html`<li>${item(one)}</li>`)}${
    items.length > 5 && html`<li>and ${number(items.length - 5)} more</li>`}</ul>`;
  const staying = new Set([...kept, ...failed].map(({ cid }) => cid)), removed = cids.filter((cid) => !staying.has(cid));
  return html`${removed.length > 0 && html`${list(removed, name)}<p>The peers then delete the content${cluster.tenant && ', unless others pin it'}. If no other IPFS node has it, it is lost.</p>`}
    ${kept.length > 0 && html`<p>Other owners keep ${count(kept.length, 'pin')}:</p>${list(kept, ({ cid, claim }) => `${name(cid)} is ${claim.role}`)}`}
    ${failed.length > 0 && html`<p>${count(failed.length, 'pin')} cannot be unpinned:</p>${list(failed, ({ message }) => sentence(message))}`}
    <p class="quiet operator">Requests of the Pinning Service API and earlier versions of sites lose their claims, too. Undo does not restore those.</p>`;
}

const actions = {
  ...siteActions,
  ...verifyActions,
  skip: () => main.focus(),
  async copy({ dataset: { value } }) {
    if (!navigator.clipboard) return prompt('Copy this:', value); // missing on plain HTTP from another machine
    await navigator.clipboard.writeText(value);
    notify('Copied.');
  },
  /** Selects a pin, or all pins that match the filters. */
  async select({ value, checked }) {
    if (value) return checked ? selected.add(value) : selected.delete(value);
    if (!checked) return selected.clear();
    const query = Object.fromEntries(new URLSearchParams(location.hash.split('?')[1]));
    for (let cursor = '';;) {
      const page = await api.pins({ ...query, cursor }, 1000);
      page.pins.forEach((p) => selected.add(p.cid));
      ({ cursor } = page);
      if (!cursor) return;
      if (selected.size >= SELECTED_MAX) return notify(`Only the newest ${number(selected.size)} pins are selected.`);
    }
  },
  clear: () => selected.clear(),
  signOut: () => api.signOut(),
  async retry({ dataset: { value } }) {
    const cids = value ? [value] : [...selected];
    const { done, error } = await api.retry(cids);
    if (!done.length) throw error;
    notify(`Retrying ${count(done.length, 'pin')}.`);
  },
  async unpin({ dataset: { value } }) {
    const cids = value ? [value] : [...selected], plan = await api.planUnpin(cids);
    if (plan.failed.length === cids.length) throw plan.failed[0];
    if (!await openDialog(`Unpin ${count(cids.length, 'pin')}?`, unpinQuestion(cids, plan), 'Unpin', 'danger')) return;
    // For a pin that stays, the response has the options of the other owners.
    const own = await api.ownPins(plan.kept.map(({ cid }) => cid));
    const { done, error } = await api.unpin(cids), removed = done.filter((pin) => !pin.claims);
    if (!done.length) throw error;
    done.forEach((pin) => selected.delete(pin.cid));
    if (value && removed.length) location.hash = '#/pins';
    const kept = new Set(done.filter((pin) => pin.claims).map((pin) => pin.cid)), ended = [...removed, ...own.filter((pin) => kept.has(pin.cid))];
    // The parts of a sharded upload are gone with its pin.
    const undo = ended.length > 0 && done.every((pin) => pin.type === 'pin') && (async () => {
      const { failed } = await api.add(cluster.tenant ? ended.map(({ cid, name, metadata, origins }) => ({ cid, name, metadata, origins })) : ended,
        { restore: cluster.scope === 'admin' && !cluster.tenant });
      if (failed.length) notify(`${count(failed.length, 'pin')} could not be pinned again: ${failed[0].message}.`);
    });
    notify(`${count(removed.length, 'pin')} unpinned${kept.size ? `, ${number(kept.size)} kept by other owners` : ''}${
      error ? `, ${number(cids.length - done.length)} failed: ${error.message}` : ''}.`, undo);
  },
  postpone: ({ dataset: { value } }) => api.cordon(value, '30m'),
  cordon: ({ dataset: { value } }) => api.cordon(value),
  uncordon: ({ dataset: { value } }) => api.uncordon(value),
  async drain({ dataset: { value } }) {
    const { name, pins: held } = peerOf(value);
    const content = html`<p>Its ${count(held, 'pin')} move to other peers. It stays in the cluster and gets no new pins.</p>`;
    if (await openDialog(`Drain ${name}?`, content, `Drain ${name}`, 'danger')) await api.drain(value);
  },
  async remove({ dataset: { value } }) {
    const p = peerOf(value), content = is(p, 'down') ? 'It leaves at once. The cluster makes new copies of its pins.'
      : `Its ${count(p.pins, 'pin')} move to other peers. Then it leaves.`;
    if (await openDialog(`Remove ${p.name} from the cluster?`, html`<p>${content}</p>`, `Remove ${p.name}`, 'danger')) {
      await api.remove(value);
      if (is(p, 'down')) location.hash = '#/'; // its page is gone
    }
  },
  /** Adds files and CIDs. `pasted` and `problems` come from a previous attempt. */
  async add(_, dropped = [], pasted = '', problems = []) {
    const picked = [], item = (root) => html`<li>${root.name} <small>${
      root.files.length > 1 && `${count(root.files.length, 'file')}, `}${bytes(root.size)}</small></li>`;
    const sent = openDialog('Add content', html`
      <div class="drop"><p>Drop files or directories here, or</p><label class="button">Choose files<input type="file" multiple></label>
        <label class="button">Choose a directory<input type="file" webkitdirectory></label><ul id="picked" class="names"></ul></div>
      <label>Content that is already on IPFS<textarea name="cids" rows="3" placeholder="One CID or link per line; a name can follow">${pasted}</textarea></label>
      ${problems.length > 0 && html`<ul class="bad" role="alert">${problems.map((problem) => html`<li>${problem}</li>`)}</ul>`}
      <div class="row"><label>Name<input name="name" maxlength="255" placeholder="Optional"></label>
        <label class="operator">Copies<input name="copies" type="number" min="1" max="${cluster.peers.length}" placeholder="Default"></label>
        <label class="operator">Expires<input name="expires" type="date" min="${new Date(Date.now() + 864e5).toISOString().slice(0, 10)}"></label></div>`, 'Add');
    dialog.take = (more) => { picked.push(...more); $('#picked').innerHTML = text(picked.map(item)); };
    dialog.take(dropped);
    const form = await sent;
    dialog.take = null;
    if (!form) return;
    const { cids, name, copies: n, expires } = Object.fromEntries(form);
    const given = { name, 'replication-min': n, 'replication-max': n, 'expire-at': expires && new Date(expires).toISOString() };
    const options = Object.fromEntries(Object.entries(given).filter(([, value]) => value));
    upload(picked, options);
    const lines = cids.split('\n').map((line) => line.trim()).filter(Boolean);
    if (!lines.length) return;
    let result;
    try { result = await api.add(lines.map(pinOfLine), options); } catch (error) { return actions.add(null, [], lines.join('\n'), [error.message]); }
    const { applied, unchanged, failed } = result;
    notify(`${count(applied, 'pin')} added${unchanged > 0 ? `, ${number(unchanged)} existed already` : ''}${
      failed.length > 0 ? `, ${number(failed.length)} failed` : ''}.`);
    // The failed lines stay, so that they can be corrected.
    if (failed.length) await actions.add(null, [], failed.map((f) => lines[f.line - 1]).join('\n'), failed.slice(0, 5).map((f) => f.message));
  },
  done() { uploads.length = 0; showUploads(); },
};

/** Reads `CID`, `ipfs://CID` or a gateway link, and the name behind it. */
function pinOfLine(line) {
  const [, link, name] = line.match(/^(\S+)\s*(.*)$/);
  const [, cid] = link.match(/(?:^|\/)(Qm\w{44}|b[a-z2-7]{50,})(?:\.ipfs\.[^/?#]+)?\/?(?:[?#].*)?$/) ?? [null, link];
  return { cid, ...name && { name } };
}

/** Groups files by their top directory. A directory is one upload and becomes one pin. */
function grouped(files) {
  const roots = new Map();
  for (const file of files) {
    const path = file.path ?? (file.webkitRelativePath || file.name), [name] = path.split('/');
    const root = roots.get(name) ?? { name, size: 0, files: [] };
    roots.set(name, root);
    root.size += file.size;
    root.files.push({ file, path });
  }
  return [...roots.values()];
}

function showUploads() {
  const busy = uploads.some((u) => !u.cid && !u.error), failed = uploads.filter((u) => u.error), others = uploads.filter((u) => !u.error);
  // Thousands of files can be dropped at once.
  const next = busy ? others.findIndex((u) => !u.cid) : others.length, shown = [...failed.slice(0, 10), ...others.slice(Math.max(next - 5, 0)).slice(0, 10)];
  const result = (u) => u.error ? html`<b class="bad">${u.error}</b>` : u.url ? html`<a href="${u.url}" target="_blank" rel="noreferrer">Open site</a>`
    : u.cid ? html`<a href="${link(`pin/${u.cid}`)}">Open pin</a>`
    : html`<small>${u.step ?? `${bytes(u.sent)} of ${bytes(u.size)}`}</small><progress max="${u.size}" value="${u.sent}" aria-label="${u.name}"></progress>`;
  $('#uploads').innerHTML = text(uploads.length > 0 && html`<h2>${busy ? 'Uploading' : 'Uploaded'}</h2>
    <ul>${shown.map((u) => html`<li><span>${u.name}</span>${result(u)}${u.warning && html`<small class="warn">${u.warning}</small>`}</li>`)}</ul>
    ${uploads.length > shown.length && html`<p>${number(next + failed.length)} of ${number(uploads.length)} done${failed.length > 0 && `, ${number(failed.length)} failed`}</p>`}
    ${!busy && html`<button class="plain" data-do="done">Close</button>`}`);
  onbeforeunload = busy ? (event) => event.preventDefault() : null;
}

let lastUpload = Promise.resolve();
/** Uploads one root after the other, so that the first pin exists early. `finish` is a further step for each. */
function upload(roots, options, finish) {
  for (const root of roots) {
    const item = { ...root, sent: 0, options: { name: root.name, ...options } };
    const onProgress = (sent) => { item.sent = Math.min(sent, item.size); showUploads(); };
    uploads.push(item);
    lastUpload = lastUpload.then(async () => {
      try {
        const { cid, warning } = await api.upload(item, onProgress);
        item.warning = warning;
        await finish?.(cid, item);
        item.cid = cid;
      } catch (error) { item.error = error.message; }
      item.files = null;
      showUploads();
    });
  }
  showUploads();
}

/** Returns all files of a dropped entry, with their paths. */
async function filesOf(entry, path = entry.name) {
  if (entry.isFile) return [Object.assign(await new Promise((resolve, reject) => entry.file(resolve, reject)), { path })];
  const reader = entry.createReader(), files = [];
  for (let some; (some = await new Promise((resolve, reject) => reader.readEntries(resolve, reject))).length;) {
    for (const child of some) files.push(await filesOf(child, `${path}/${child.name}`));
  }
  return files.flat();
}

// ---- Start ---------------------------------------------------------------------------------------------------

/** Changes `old` into `now` but keeps its nodes, so that a refresh moves neither focus nor selection. */
function morph(old, now) {
  for (const { name } of [...old.attributes]) if (!now.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of now.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const before = [...old.childNodes], after = [...now.childNodes];
  after.forEach((node, i) => {
    const there = before[i];
    if (!there) old.append(node);
    else if (there.nodeName !== node.nodeName) there.replaceWith(node);
    else if (node.nodeType === Node.ELEMENT_NODE) morph(there, node);
    else if (there.data !== node.data) there.data = node.data;
  });
  before.slice(after.length).forEach((node) => node.remove());
  if (old.matches('[type=checkbox]')) old.checked = now.checked;
  else if (old.matches('input, select') && old !== document.activeElement) old.value = now.value; // the user may be typing
}

function show(title, content) {
  document.title = `${title} – IPFS Cluster`;
  const next = main.cloneNode(false);
  next.innerHTML = text(content);
  morph(main, next);
}

function errorView({ status, message, hint }) {
  if (status === 401) {
    return ['Sign in', html`<form class="sign-in"><h1>Sign in</h1>
      <label>User<input name="user" autocomplete="username"></label>
      <label>Password<input name="password" type="password" autocomplete="current-password"></label>
      <label>Or a token<input name="token" type="password" autocomplete="off" placeholder="ict_…"></label>
      <button class="main">Sign in</button></form>`];
  }
  const [title, more] = status === 404 ? ['Not found', html`<p>${message}</p>${location.hash.startsWith('#/peer/')
    ? html`<a class="button" href="#/">Show all peers</a>` : html`<a class="button" href="#/pins">Show all pins</a>`}`]
    : status === 503 ? ['This peer is starting', html`<p>${sentence(message)}</p>`]
      : status === 0 ? ['This peer does not respond', html`<p>The console tries again every 5 seconds.
          Every peer serves it: you can open it on another one.</p><small>${message}</small>`]
        : ['This did not work', html`<p>${sentence(message)} ${nextStep(hint)}</p>${status === 403 && html`<button data-do="signOut">Sign out</button>`}`];
  return [title, html`<div class="empty"><h1>${title}</h1>${more}</div>`];
}

let renders = 0, running = 0, lastSuccess = 0;
/** Draws the view that the address names from fresh data. */
async function render() {
  const mine = ++renders, [path, query] = location.hash.slice(2).split('?'), [name, id] = path.split('/');
  const timer = setTimeout(() => main.childElementCount || show('Loading', html`<p class="empty" aria-busy="true">Loading…</p>`), 200);
  document.querySelectorAll('.top nav a').forEach((a) => a.setAttribute('aria-current', a.hash.slice(2) === name ? 'page' : 'false'));
  let notice = '', writable = true;
  running++;
  try {
    cluster = await api.overview();
    const known = cluster.tenant ? tenantViews : views;
    const content = await (Object.hasOwn(known, name) ? known[name] : known.overview)(id, Object.fromEntries(new URLSearchParams(query)));
    if (mine !== renders) return;
    show(...content);
    lastSuccess = Date.now();
    const { quorum, voters, voters_up: up, scope, peer, tenant } = cluster;
    $('#seen').innerHTML = text(html`${tenant ? `Signed in as ${tenant.name}` : `Connected to ${peerOf(peer).name}`}${sessionStorage.token && html` <button class="plain" data-do="signOut">Sign out</button>`}`);
    document.body.dataset.scope = scope;
    document.body.toggleAttribute('data-tenant', Boolean(tenant));
    $('[href="#/tenants"]').hidden = !cluster.tenants || scope !== 'admin';
    writable = quorum;
    if (!writable && name) notice = `Nothing can be changed now: only ${up} of ${voters} voting peers respond.`;
  } catch (error) {
    if (mine !== renders) return;
    writable = [400, 404].includes(error.status); // only the address is wrong
    if (error.status === 401) $('#seen').textContent = '';
    if (lastSuccess && error.status === 0) notice = `No response since ${clock(lastSuccess)}. This is the last known state.`;
    else if (error.status !== 401 || !$('.sign-in')) show(...errorView(error)); // a new form would lose the typed text
  } finally {
    clearTimeout(timer);
    running--;
  }
  document.querySelectorAll('.write').forEach((button) => { button.disabled = !writable; });
  if ($('#notice').textContent !== notice) $('#notice').textContent = notice;
}

const scrolled = new Map(); // address -> scroll position, for Back
history.scrollRestoration = 'manual';
addEventListener('hashchange', async ({ oldURL, newURL }) => {
  keep(scrolled, oldURL, scrollY);
  document.activeElement.blur();
  await render();
  scrollTo(0, scrolled.get(newURL) ?? 0);
  main.focus({ preventScroll: true });
});
setInterval(() => document.hidden || dialog.open || running || render(), 5000);

addEventListener('click', async (event) => {
  const button = event.target.closest('[data-do]');
  scrolled.delete(event.target.closest('a')?.href);
  if (!button) return;
  if (button.tagName === 'A') event.preventDefault();
  try { await actions[button.dataset.do](button); } catch (error) { notifyError(error); }
  if (!dialog.open) render();
});

let typing;
addEventListener('input', ({ target }) => { // filters are in the address: links can be shared, and Back restores them
  const form = target.closest('.filters');
  clearTimeout(typing);
  if (form) typing = setTimeout(() => {
    history.replaceState(null, '', link(location.hash.slice(2).split('?')[0], Object.fromEntries(new FormData(form))));
    render();
  }, target.type === 'search' ? 250 : 0);
});

addEventListener('submit', async (event) => {
  if (event.target.method === 'dialog') return;
  event.preventDefault();
  if (!event.target.matches('.sign-in')) return;
  try { await api.signIn(Object.fromEntries(new FormData(event.target))); notify(''); render(); } catch (error) { notify(sentence(error.message)); }
});

addEventListener('keydown', async (event) => {
  const at = document.activeElement, row = at.closest('tbody tr');
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key];
  if (event.key === 'k' && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    if (!$('[type=search]')) { history.pushState(null, '', '#/pins'); await render(); }
    $('[type=search]').focus();
  } else if (next) {                                  // in a table the arrows move between rows
    event.preventDefault();
    $(at.type === 'checkbox' ? 'input' : 'a', next)?.focus();
  } else if (row && event.key === ' ' && at.tagName === 'A' && $('input', row)) {
    event.preventDefault();
    $('input', row).click();
  }
});

let dragging;
addEventListener('dragover', (event) => {
  event.preventDefault();
  document.body.classList.add('dropping');
  clearTimeout(dragging);
  dragging = setTimeout(() => document.body.classList.remove('dropping'), 200);
});
dialog.addEventListener('change', ({ target }) => target.files && dialog.take(grouped([...target.files])));
addEventListener('drop', async (event) => {
  event.preventDefault();
  const { files, items } = event.dataTransfer, plain = [...files];
  const site = event.target.closest('tr')?.querySelector('[data-site]')?.dataset.site;
  const entries = [...items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
  const all = await Promise.all(entries.map((entry) => filesOf(entry))).catch(() => plain); // file:// cannot read directories
  if (dialog.take) dialog.take(grouped(all.flat()));
  else if (!plain.length || dialog.open) return;
  else if ($('.top [data-do=add]').disabled || cluster.scope === 'read') notify('Nothing can be added now.');
  else if (location.hash === '#/sites') actions.deploy({ dataset: { value: site } }, grouped(all.flat())).catch(notifyError);
  else actions.add(null, grouped(all.flat())).catch(notifyError);
});
render();
