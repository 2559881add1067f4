// Changes of existing pins: edit, retry and unpin.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { count, number, sentence, short } from './format.js';
import { $, fill, html, valuesOf } from './html.js';
import { Failure } from './http.js';
import { selected } from './pins.js';
import { may, state } from './state.js';

/** Factor that stands for no maximum. */
const COPIES_MAX = 1024;

/** @type {(texts: string[]) => Html} */
const firstOf = (texts) => html`<ul class="names">${texts.slice(0, 5).map((text) => html`<li>${text}</li>`)}${
  texts.length > 5 && html`<li>and ${number(texts.length - 5)} more</li>`}</ul>`;

/** @type {(pins: typeof selected, plan: BulkResult) => Html} Tells which pins an unpin removes, and why the others stay. */
function unpinEffects(pins, { kept, failed }) {
  const name = (/** @type {string} */ cid) => pins.get(cid)?.name || short(cid), { tenant } = state.cluster;
  const staying = new Set([...kept, ...failed].map(({ cid }) => cid)), removed = [...pins.keys()].filter((cid) => !staying.has(cid));
  return html`${removed.length > 0 && html`${firstOf(removed.map(name))}
      <p>The peers then delete the content${tenant && ', unless others pin it'}. If no other IPFS node has it, it is lost.</p>`}
    ${kept.length > 0 && html`<p>Other owners keep ${count(kept.length, 'pin')}:</p>${firstOf(kept.map(({ cid, claim }) => `${name(cid)} is ${claim.role}`))}`}
    ${failed.length > 0 && html`<p>${count(failed.length, 'pin')} cannot be unpinned:</p>${firstOf(failed.map(({ message }) => sentence(message)))}`}
    ${!tenant && failed.length < pins.size
      && html`<p class="quiet">Requests of the Pinning Service API and earlier versions of sites lose their claims, too. Undo restores neither those nor sharded uploads.</p>`}`;
}

/** @type {(pins: typeof selected, plan: BulkResult, stop: AbortSignal) => Promise<number>} Unpins, and offers to undo that. Returns the number of removed pins. */
async function unpin(pins, plan, stop) {
  const progress = $('dialog .progress');
  let sent = 0;
  // For a pin that stays, the response has the options of the other owners.
  const own = await api.ownPins(plan.kept.map(({ cid }) => cid));
  const { done, error } = await api.unpin([...pins.keys()], stop, () => fill(progress, `${number(++sent)} of ${number(pins.size)} done. Cancel keeps the rest.`));
  const isUnknown = error !== null && (error.status === 0 || error.status >= 500);
  if (error && !done.length && !isUnknown) throw error;
  for (const { cid } of done) selected.delete(cid);
  const removed = done.filter((pin) => !pin.claims), kept = new Set(done.filter((pin) => pin.claims).map(({ cid }) => cid));
  const ended = [...removed, ...own.filter(({ cid }) => kept.has(cid))], { tenant } = state.cluster;
  // The parts of a sharded upload are gone with its pin.
  const undo = ended.length > 0 && done.every((pin) => pin.type === 'pin') && (async () => {
    const lines = tenant ? ended.map(({ cid, name, metadata, origins }) => ({ cid, name, metadata, origins }))
      : ended.map((pin) => ({ ...pin, size: pins.get(pin.cid)?.size ?? 0 }));
    const { failed } = await api.addPins(lines, { restore: may('admin') && !tenant });
    if (failed.length) throw new Failure(failed[0].code, `${count(failed.length, 'pin')} could not be pinned again: ${failed[0].message}`);
  });
  notify(`${count(removed.length, 'pin')} unpinned${kept.size ? `, ${number(kept.size)} kept by other owners` : ''}${
    sent < pins.size ? `, ${number(pins.size - sent)} skipped` : ''}${error ? `, ${number(sent - done.length)} ${isUnknown ? 'may be unpinned, without an undo' : 'failed'}: ${error.message}` : ''}.`, undo, sent < pins.size || isUnknown);
  return removed.length;
}

/** @param {string} cid */
async function ownPin(cid) {
  const pin = await api.ownPin(cid);
  if (!pin) throw new Failure(404, 'you have no claim on this pin any more');
  return pin;
}

/** @param {PinOptions | null} pin */
const rulesOf = (pin) => pin?.metadata?.['placement-on'];

/** @param {PinOptions} pin */
function copiesFields({ replication_factor_min: min, replication_factor_max: max }) {
  const peers = state.cluster.peers.length;
  return html`<label class="check"><input type="checkbox" name="everywhere"${max < 0 && html` checked`}>Keep a copy on every peer</label>
    <fieldset class="row even"${max < 0 && html` disabled`}>
      <label>Minimum copies<input name="min" type="number" min="1" max="${Math.max(peers, min)}" required value="${min < 0 ? peers : min}"></label>
      <label>Maximum copies<input name="max" type="number" min="1" max="${Math.max(COPIES_MAX, max)}" required value="${max < 0 ? peers : max}"></label></fieldset>
    <p class="quiet">If a site or another owner needs more copies, the pin keeps those. Saving renews the date of the pin.</p>`;
}

/** @type {Actions} */
export const actions = {
  async edit(cid) {
    const pin = await ownPin(cid), { tenant } = state.cluster;
    // A new name would create a pin, which would outlast the version of the site.
    if (tenant && pin.name && await api.isUnlisted(cid, pin.name)) throw new Failure(409, 'this content has the name of the site or key that keeps it');
    let shownName = '';
    await ask({
      title: tenant ? 'Rename pin' : 'Edit pin', label: 'Save',
      content: html`<label>Name<input name="name" maxlength="255" value="${pin.name}"></label>${tenant
        ? html`<p class="quiet">A request of the Pinning Service API keeps its name. Saving then adds a pin that outlasts the request.</p>` : copiesFields(pin)}`,
      setUp(form) {
        shownName = valuesOf(form).name;
        form.onchange = () => form.querySelector('fieldset')?.toggleAttribute('disabled', $('[name=everywhere]', form).matches(':checked'));
      },
      async send({ name, everywhere, min, max }) {
        if (Number(min) > Number(max)) throw new Failure(400, 'the minimum of copies exceeds the maximum');
        const [low, high] = everywhere ? [-1, -1] : [Number(min), Number(max)];
        const hasNewCopies = !tenant && (low !== pin.replication_factor_min || high !== pin.replication_factor_max);
        // A pin request replaces all options, and those can have changed while the dialog was open.
        const latest = await ownPin(cid);
        await api.setPin({ ...latest, ...name !== shownName && { name }, ...hasNewCopies && { replication_factor_min: low, replication_factor_max: high } });
        const newRules = !rulesOf(latest) && rulesOf(await api.ownPin(cid).catch(() => null));
        notify(newRules ? `Saved. By its name, the pin now has the rules ${newRules}.` : 'Saved.');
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
    const content = unpinEffects(pins, plan);
    if (plan.failed.length === cids.length) return ask({ title: 'Nothing can be unpinned', content });
    return ask({
      title: `Unpin ${count(cids.length, 'pin')}?`, content: html`${content}<p class="quiet progress"></p>`, label: 'Unpin', danger: true,
      async send(_, closed) { if (await unpin(pins, plan, closed) && cid) location.hash = '#/pins'; },
    });
  },
};
