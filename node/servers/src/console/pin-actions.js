// Changes of existing pins: edit, retry and unpin.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { count, number, sentence, short } from './format.js';
import { $, fill, html, valuesOf } from './html.js';
import { Failure, except } from './http.js';
import { firstOf } from './parts.js';
import { selected } from './pins.js';
import { state } from './state.js';
import { restore, undoText } from './trash.js';

/** Factor that stands for no maximum. */
const COPIES_MAX = 1024;

/** @type {(pins: typeof selected, plan: BulkResult, trash: TrashInfo) => Html} Tells which pins an unpin removes, and why the others stay. */
function unpinEffects(pins, { kept, failed }, trash) {
  const name = (/** @type {string} */ cid) => pins.get(cid)?.name || short(cid), { tenant } = state.cluster;
  const staying = new Set([...kept, ...failed].map(({ cid }) => cid)), removed = [...pins.keys()].filter((cid) => !staying.has(cid));
  return html`${removed.length > 0 && firstOf(removed.map(name))}
    ${kept.length > 0 && html`<p>Other owners keep ${count(kept.length, 'pin')}:</p>${firstOf(kept.map(({ cid, claim }) => `${name(cid)} is ${claim.role}`))}`}
    ${failed.length > 0 && html`<p>${count(failed.length, 'pin')} cannot be unpinned:</p>${firstOf(failed.map(({ message }) => sentence(message)))}`}
    ${failed.length < pins.size && html`${undoText(trash, 'To undo this, restore the pins on the page Trash within 7 days.')}
      ${!tenant && html`<p class="quiet">Requests of the Pinning Service API and earlier versions of sites lose their claims, too.</p>`}`}`;
}

/** @type {(pins: typeof selected, stop: AbortSignal) => Promise<number>} Unpins, and offers to undo that. Returns the number of removed pins. */
async function unpin(pins, stop) {
  const progress = $('dialog .progress');
  let sent = 0;
  // The undo must not restore earlier removals of the same CIDs.
  const { enabled, now: since } = await api.trashInfo();
  const { done, error } = await api.unpin([...pins.keys()], stop, () => fill(progress, `${number(++sent)} of ${number(pins.size)} done. Cancel keeps the rest.`));
  const isUnknown = error !== null && (error.status === 0 || error.status >= 500);
  if (error && !done.length && !isUnknown) throw error;
  for (const { cid } of done) selected.delete(cid);
  const removed = done.filter((pin) => !pin.claims), kept = new Set(done.filter((pin) => pin.claims).map(({ cid }) => cid));
  const undo = enabled && (done.length > 0 || isUnknown) && (() => restore({ cids: isUnknown ? [...pins.keys()] : done.map(({ cid }) => cid), since }));
  notify(`${count(removed.length, 'pin')} unpinned${kept.size ? `, ${number(kept.size)} kept by other owners` : ''}${
    sent < pins.size ? `, ${number(pins.size - sent)} skipped` : ''}${error ? `, ${number(sent - done.length)} ${isUnknown ? 'may be unpinned' : 'failed'}: ${error.message}` : ''}.${
    enabled ? '' : ' This has no undo.'}`, undo, sent < pins.size || isUnknown);
  return removed.length;
}

/** @type {(owner: Owner) => boolean} Returns whether an edit changes all options of an owner. */
const isOwn = ({ kind }) => ['operator', 'list'].includes(kind);
/** @type {(owner: Owner) => boolean} Returns whether an edit can change only the copies of an owner. */
const takesCopies = ({ kind }) => ['site', 'name', 'request', 'backup'].includes(kind);
/** @param {Pin} pin */
export const isEditable = ({ type, claims }) => type === 'pin' && (!claims || claims.owners.some((owner) => isOwn(owner) || takesCopies(owner)));

/** @param {PinOptions} pin */
function copiesFields({ replication_factor_min: min, replication_factor_max: max }) {
  const peers = state.cluster.peers.length;
  return html`<label class="check"><input type="checkbox" name="everywhere"${max < 0 && html` checked`}>Keep a copy on every peer</label>
    <fieldset class="row even"${max < 0 && html` disabled`}>
      <label>Minimum copies<input name="min" type="number" min="1" max="${Math.max(peers, min)}" required value="${min < 0 ? peers : min}"></label>
      <label>Maximum copies<input name="max" type="number" min="1" max="${Math.max(COPIES_MAX, max)}" required value="${max < 0 ? peers : max}"></label></fieldset>`;
}

/** @type {Actions} */
export const actions = {
  async edit(cid) {
    const pin = await api.allocation(cid), { tenant } = state.cluster;
    if (!pin) throw new Failure(404, 'this pin no longer exists');
    // With several owners, the pin has the strongest of their options.
    const claims = tenant ? [] : (await api.claims(cid, '', 1000)).values;
    const own = tenant ? pin : claims.find(({ owner }) => isOwn(owner)), shown = own ?? pin;
    const others = own ? claims.some(({ owner }) => takesCopies(owner))
      && html`<label class="check"><input type="checkbox" name="all">Also set these copies for the sites, names and requests that keep this content</label>`
      : html`<p class="quiet">These copies apply to the sites, names and requests that keep this content.</p>`;
    let shownName = '';
    await ask({
      title: tenant ? 'Rename pin' : 'Edit pin', label: 'Save',
      content: html`${own && html`<label>Name<input name="name" maxlength="255" value="${own.name}"></label>`}${!tenant && [copiesFields(shown), others]}`,
      setUp(form) {
        shownName = valuesOf(form).name;
        form.onchange = () => form.querySelector('fieldset')?.toggleAttribute('disabled', $('[name=everywhere]', form).matches(':checked'));
      },
      async send({ name, everywhere, min, max, all }) {
        if (Number(min) > Number(max)) throw new Failure(400, 'the minimum of copies exceeds the maximum');
        const [low, high] = everywhere ? [-1, -1] : [Number(min), Number(max)];
        const hasNewCopies = !tenant && (Boolean(all) || low !== shown.replication_factor_min || high !== shown.replication_factor_max);
        if (name === shownName && !hasNewCopies) return notify('Nothing changed.');
        const saved = await api.editPin(cid, {
          ...name !== shownName && { name }, ...hasNewCopies && { replication_factor_min: low, replication_factor_max: high }, ...all && { all_owners: true },
        }).catch(except(404));
        if (!saved) throw new Failure(404, tenant ? 'this content is unpinned, or has the name of the site or key that keeps it' : 'this pin no longer exists');
        const isOverruled = hasNewCopies && (saved.replication_factor_min !== low || saved.replication_factor_max !== high);
        notify(isOverruled ? 'Saved. Other owners or rules still decide the copies of this pin.' : 'Saved.');
      },
    });
  },
  async retry(cid) {
    const { done, error } = await api.retry(cid ? [cid] : [...selected.keys()]);
    if (!done.length) throw error;
    notify(`Retrying ${count(done.length, 'pin')}.`);
  },
  async unpin(cid) {
    const pins = cid ? new Map([[cid, await api.listedPin(cid).catch(() => null) ?? {}]]) : new Map(selected), cids = [...pins.keys()], plan = await api.planUnpin(cids);
    const content = unpinEffects(pins, plan, await api.trashInfo());
    if (plan.failed.length === cids.length) return ask({ title: 'Nothing can be unpinned', content });
    return ask({
      title: `Unpin ${count(cids.length, 'pin')}?`, content: html`${content}<p class="quiet progress"></p>`, label: 'Unpin', danger: true,
      async send(_, closed) { if (await unpin(pins, closed) && cid) location.hash = '#/pins'; },
    });
  },
};
