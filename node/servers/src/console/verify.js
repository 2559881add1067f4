// The view "Verification" and its actions. They use the parts of app.js.
'use strict';

const VERIFY_STATE = {
  not_started: 'Not started', running: 'Running', paused: 'Paused with the repair', waiting: 'Waiting', done: 'Done', canceled: 'Canceled',
};
const isVerifying = ({ state }) => ['running', 'paused', 'waiting'].includes(state);

/** Tells since when the peers have hashed all of their copies. */
function lastVerified(peers) {
  const times = peers.map((p) => p.verified_at).sort();
  return times.every(Boolean) ? `Each copy was hashed within the last ${age(times[0])}.` : 'Not all peers have hashed their copies yet.';
}

/** The result of a verification. It calls only those copies whole that the peers have read. */
function verifyVerdict(peers) {
  const sum = (key) => peers.reduce((total, p) => total + p.copies[key], 0), copies = (n) => count(n, 'copy is', 'copies are');
  const read = sum('whole') + sum('repaired'), open = peers.filter((p) => p.state !== 'done').map((p) => p.name);
  if (sum('damaged')) return ['bad', `${copies(sum('damaged'))} damaged.`];
  if (peers.some(isVerifying)) return ['', 'The peers hash their copies.'];
  if (!peers.some((p) => p.requested_at)) return ['', 'No verification was started.'];
  if (open.length) return ['warn', `Not verified: ${open.join(', ')}.`];
  if (sum('unread')) return ['warn', `${copies(sum('unread'))} not readable.`];
  return read ? ['good', `${copies(read)} whole.`] : ['warn', 'No copy was read.'];
}

async function verifyView(cid) {
  const { peers } = await api.verification(cid), [level, conclusion] = verifyVerdict(peers);
  const state = (p) => {
    const examined = Object.values(p.copies).reduce((a, b) => a + b);
    return html`${VERIFY_STATE[p.state] ?? 'Unknown'}${p.error && `: ${p.error}`} ${time(p.ended_at)}${isVerifying(p) && p.total > 0
      && html`<progress max="${p.total}" value="${examined}" aria-label="Copies done on ${p.name}"></progress>`}`;
  };
  const result = (p) => p.requested_at && [...Object.entries(p.copies).filter(([, n]) => n).map(([what, n]) => `${number(n)} ${what}`), `${bytes(p.bytes)} hashed`].join(', ');
  const failures = peers.flatMap((p) => p.failures.map((f) => [pinLink(f), peerLink(p.id), f.error]));
  return ['Verification', html`<section class="verdict">${cid ? html`<a href="${link(`pin/${cid}`)}">${short(cid)}</a>` : html`<a href="#/">Overview</a>`}
      <h1>${level && html`<i class="mark ${level}"></i>`}${conclusion}</h1>
      <p>The peers read each copy of ${cid ? 'this pin' : 'all pins'}, compare it with its CID, and repair damage.</p>
      <div class="actions">${peers.some(isVerifying) ? act('cancelVerify', 'Cancel', cid, 'admin') : act('verify', 'Verify now', cid, 'admin')}</div></section>
    <section><h2>Peers</h2>${table('verification', ['Peer', 'State', 'Copies'], peers.map((p) => [peerLink(p.id), state(p), result(p)]))}</section>
    ${failures.length > 0 && html`<section><h2>Damaged and unread copies</h2>${table('verification', ['Pin', 'Peer', 'Cause'], failures)}</section>`}`];
}

const verifyActions = {
  async verify({ dataset: { value } }) {
    await api.verification(value, 'POST');
    location.hash = link(value ? `verify/${value}` : 'verify');
  },
  cancelVerify: ({ dataset: { value } }) => api.verification(value, 'DELETE'),
};
