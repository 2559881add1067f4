// Page "Overview": whether the content is safe, the problems, the sites and the peers.
import * as api from './api.js';
import { charts } from './charts.js';
import { bytes, clock, count, duration, nextStep, number, sentence } from './format.js';
import { html } from './html.js';
import { CLASS, LEVEL, act, disk, go, is, mark, peerLink, peerName, peerState, table } from './parts.js';
import { siteSummary } from './sites.js';
import { link, may, state } from './state.js';
import { lastVerified } from './verify.js';

/** @type {(repair: Repair | null) => string} Tells when missing copies are made. */
function repairText(repair) {
  if (!repair) return '';
  if (!repair.enabled) return 'Repair is turned off.';
  const reason = state.cluster.peers.reduce((text, { id }) => text.replaceAll(id, peerName(id)), repair.paused ?? '');
  const paused = repair.paused_until ? `until ${clock(repair.paused_until)}` : reason && `because ${reason}`;
  if (paused) return `Repair is paused ${paused}.`;
  const lost = repair.peers.filter((p) => p.state !== 'draining'), waiting = lost.filter((p) => p.state === 'grace');
  if (waiting.length) return `If ${waiting.map((p) => p.name).join(' or ')} is not back by ${clock(waiting[0].repair_at)}, the cluster makes new copies.`;
  const seconds = Math.max(0, ...lost.map((p) => p.seconds ?? 0));
  return `New copies are being made${seconds ? `, about ${duration(seconds)} left` : ''}.`;
}

/** @type {(cluster: Overview) => [level: string, conclusion: string, meaning: string]} Tells whether the content is safe. */
function verdict({ pins: n, quorum, voters, voters_up: up, repair, problems }) {
  if (n?.lost) {
    return ['bad', `${count(n.lost, 'pin')} may be lost.`, 'The problem below names the cause and the next step.'];
  }
  const isCounting = problems.some((p) => p.code === 'status_unknown');
  if (!quorum) {
    return ['bad', n?.unavailable ? 'Some content cannot be read, and nothing can be changed.'
      : !n || isCounting ? 'Nothing can be changed, and the copies are not known.' : 'Your content can be read, but nothing can be changed.',
    `Only ${up} of ${voters} voting peers respond. Start the others: ${Math.floor(voters / 2) + 1} are needed for uploads, changes and repair.`];
  }
  if (!n || (isCounting && !n.unavailable)) return ['warn', 'The pins are being counted.', 'It is not known yet whether your content is safe, because a peer has just started or does not respond.'];
  if (!n.total && !problems.some((p) => p.code === 'shards_missing')) return ['', 'Nothing is pinned yet.', may('pin') ? 'The cluster is ready for its first content.' : 'Your token can only read.'];
  if (n.unavailable) {
    return ['bad', `${count(n.unavailable, 'pin')} cannot be read now.`,
      `They were not deleted: the peers that store them are down. The other ${number(n.total - n.unavailable)} can be read.`];
  }
  if (n.without_copy) {
    return ['warn', `${count(n.without_copy, 'pin has', 'pins have')} no copy yet.`, 'The content has not been found. Keep the machine or service on line that has it.'];
  }
  if (problems.some((p) => p.code === 'content_lost')) return ['warn', 'A peer has found damage.', 'It may concern further copies. Follow the next step below.'];
  if (n.under_replicated) {
    return ['warn', `Your content is safe, but ${count(n.under_replicated, 'pin is', 'pins are')} missing a copy.`,
      `Each of them can be read from another peer. ${repairText(repair)}`];
  }
  if (problems.some((p) => p.code === 'verification_overdue')) {
    return ['warn', 'It is not known whether all copies are whole.', 'All pins have their copies, but a peer has not hashed them in time.'];
  }
  if (!n.replicated && n.pending) return ['', 'Your content is being fetched.', `${count(n.pending, 'pin')} will be safe as soon as the peers have copied the content.`];
  if (problems.some((p) => p.severity === 'critical' || p.code === 'shards_missing')) return ['warn', 'A problem may affect your content.', 'Follow its next step below.'];
  return ['good', 'Your content is safe.',
    `${count(n.replicated, 'pin has all its', 'pins have all their')} copies${n.pending ? `, ${count(n.pending, 'is', 'are')} being fetched` : ''}.`];
}

/** @type {Record<string, [href: string, label: string]>} Pages on which problems can be examined. */
const PROBLEM_PAGE = {
  site: ['#/sites', 'Show sites'], site_unpinned: ['#/sites', 'Show sites'], names: ['#/names', 'Show names'], denylist: ['#/denylist', 'Open denylist'],
  folder_incomplete: ['#/folders', 'Show folders'],
  preview: ['#/sites', 'Show sites'], verification_overdue: ['#/verify', 'Open verification'], catalog_stale: ['#/catalogs', 'Show catalogs'], catalog_too_large: ['#/catalogs', 'Show catalogs'],
};
/** @type {Record<string, string>} */
const PROBLEM_FILTER = { pins_lost: 'unavailable', pins_unavailable: 'unavailable', pins_failing: 'failing', no_target: 'under_replicated' };

/** @param {Problem} problem */
function problemItem({ code, peer, severity, message, hint }) {
  const button = PROBLEM_PAGE[code] ? go(...PROBLEM_PAGE[code]) : peer ? go(link(`peer/${peer}`), `Open ${peerName(peer)}`)
    : PROBLEM_FILTER[code] && go(link('pins', { show: PROBLEM_FILTER[code] }), 'Show pins');
  return html`<li>${mark(LEVEL[severity])}<p><b>${sentence(message)}</b> ${nextStep(hint, Boolean(button))}</p>${button}</li>`;
}

/** Shows the ways to the first content. */
export const firstSteps = (canDeploy = true) => may('pin') && html`<section><h2>First steps</h2><ul class="choices">
  <li><h3>Store files</h3><p>Drop files or a directory on this page, or paste the CIDs of content that is on IPFS.</p>${act('add', 'Add files…')}</li>
  ${canDeploy && may('admin') && html`<li><h3>Host a website</h3><p>Upload the directory of a built site. The peers serve it under your domain.</p>${act('deploy', 'Deploy a site…')}</li>`}
  <li><h3>Use the command line</h3><p>Scripts and CI use the same API.</p><p><code>ipfs-cluster-ctl add -r DIRECTORY</code></p></li></ul></section>`;

/** @type {(moving: Repair['peers'][0]) => Html} */
const movement = ({ state: cause, name, pins, moved, seconds, no_target: stuck }) => html`<section>
  <h2>${cause === 'draining' ? `Moving pins away from ${name}` : `Replacing the copies on ${name}`}</h2>
  <progress max="${pins + moved}" value="${moved}" aria-label="Pins done"></progress>
  <p>${number(moved)} of ${count(pins + moved, 'pin')} done${seconds !== null && `, about ${duration(seconds)} left`}${
    stuck > 0 && html`. <b class="warn">No peer can take ${number(stuck)} of them</b>`}.</p></section>`;

/** @type {(show: string, label: string, value: number, level: string) => Html | false} */
const classItem = (show, label, value, level) => value > 0 && html`<li><a href="${link('pins', { show })}">${label}</a><b class="${level}">${number(value)}</b></li>`;

/** @type {View} */
export async function view() {
  // The verdict matters most when other requests fail.
  const [sites, samples] = await Promise.all([api.sites().catch(() => []), api.history().catch(() => [])]);
  const { cluster } = state, { pins: n, repair, peers, quorum } = cluster, [level, conclusion, meaning] = verdict(cluster);
  // Without a quorum, quorum_lost names the peers, and there is no repair.
  const problems = cluster.problems.filter((p) => quorum || !['peer_down', 'repair_paused'].includes(p.code));
  const moving = (quorum && repair?.peers.filter((p) => p.state !== 'grace' && p.pins > 0)) || [];
  const free = peers.reduce((sum, p) => sum + (p.free_bytes ?? 0), 0);
  return ['Overview', html`<section class="verdict"><h1>${mark(level)}${conclusion}</h1><p>${meaning}</p></section>
    <div class="${n?.total || sites.length ? 'columns' : ''}">
      <div class="first">${problems.length > 0 && html`<section><h2>Needs attention</h2><ul class="alerts">${problems.map(problemItem)}</ul></section>`}
        ${n?.total === 0 && quorum && firstSteps()}</div>
      <div class="side">${n !== null && n.total > 0 && html`<section><h2>Pins <small>${number(n.total)}</small></h2><ul class="counts">
          ${Object.entries(CLASS).map(([key, label]) => classItem(key, label, n[key], LEVEL[key]))}${classItem('failing', 'Failing', n.failing, 'bad')}</ul></section>`}
        ${moving.map(movement)}${siteSummary(sites)}
        ${Boolean(n?.total) && html`<section><h2>Verification</h2><p>${lastVerified(peers)}</p><div class="actions">${go('#/verify', 'Open verification')}</div></section>`}</div>
      <div class="rest"><section><h2>Peers <small>${peers.filter((p) => is(p, 'up')).length} of ${peers.length} up, ${bytes(free)} free</small></h2>
        ${table('peers', ['Peer', 'State', 'Disk', 'Pins', 'Role'], peers.map((p) => [peerLink(p.id), peerState(p), disk(p), number(p.pins), p.role]))}</section>
        ${charts(samples)}</div>
    </div>`];
}
