// Dialog "Add content": uploads files and pins CIDs.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { bytes, count, number, tomorrow } from './format.js';
import { $, fill, html } from './html.js';
import { Failure } from './http.js';
import { copiesField } from './parts.js';
import { acceptFiles, chooser, sizeOf, splitHidden } from './picker.js';
import { state } from './state.js';
import { enqueue } from './uploads.js';

/** @type {(files: Picked[]) => [name: string, files: Picked[]][]} Groups files by their top directory. Each group becomes one pin. */
function roots(files) {
  /** @type {Map<string, Picked[]>} */
  const groups = new Map();
  for (const picked of files) {
    const [name] = picked.path.split('/');
    if (!groups.get(name)?.push(picked)) groups.set(name, [picked]);
  }
  return [...groups];
}

/** @param {string} line `CID`, `ipfs://CID` or the link of a gateway, then an optional name. */
function pinOfLine(line) {
  const [address] = line.split(/\s/), name = line.slice(address.length).trim();
  return { cid: api.cidOfLink(address) ?? address, ...name && { name } };
}

/** @type {(field: HTMLTextAreaElement, options: Record<string, unknown>) => Promise<void>} Pins the lines of a field. Failed lines stay for a correction. */
async function pinLines(field, options) {
  const lines = field.value.split('\n').map((line) => line.trim()).filter(Boolean);
  if (!lines.length) return;
  const { applied, unchanged, failed } = await api.addPins(lines.map(pinOfLine), options);
  notify(`${count(applied, 'pin')} added${unchanged ? `, ${number(unchanged)} existed already` : ''}${failed.length ? `, ${number(failed.length)} failed` : ''}.`);
  field.value = failed.map(({ line }) => lines[line - 1]).join('\n');
  if (failed.length) throw new Failure(400, failed.slice(0, 5).map(({ message }, i) => `line ${i + 1}: ${message}`).join('\n'));
}

const fields = () => html`<div class="drop"><p>Drop files or directories here, or</p>${chooser('Choose files', false)}${chooser('Choose a directory', true)}
    <ul class="names picked" aria-live="polite"></ul></div>
  <label class="check" hidden><input type="checkbox" name="hidden">Include hidden files</label>
  <label>Content that is already on IPFS<textarea name="cids" rows="3" placeholder="One CID or link per line; a name can follow"></textarea></label>
  <div class="row"><label>Name<input name="name" maxlength="255" placeholder="Optional"></label>${copiesField()}${!state.cluster.tenant && html`
    <label>Expires<input name="expires" type="date" min="${tomorrow()}"></label>`}</div>
  ${!state.cluster.tenant && html`<p class="quiet">Content that is pinned already keeps its name, and gets neither fewer copies nor an earlier end.</p>`}`;

/** @param {Picked[]} dropped */
export function addContent(dropped = []) {
  /** @type {Picked[]} */
  let picked = [], included = picked;
  /** @type {HTMLElement} */
  let form;
  function show() {
    const { visible, hidden } = splitHidden(picked), withHidden = $('[name=hidden]', form).matches(':checked');
    included = withHidden ? picked : visible;
    const groups = roots(included);
    $('.check', form).hidden = !hidden;
    fill($('.picked', form), [groups.slice(0, 8).map(([name, files]) =>
      html`<li>${name} <small>${files[0].path !== name && `${count(files.length, 'file')}, `}${bytes(sizeOf(files))}</small></li>`),
    groups.length > 8 && html`<li>and ${number(groups.length - 8)} more</li>`,
    hidden && (withHidden ? html`<li class="warn">Everyone with the CID can read ${hidden}.</li>` : html`<li class="quiet">The upload omits ${hidden}.</li>`)]);
  }
  /** @param {Picked[]} files */
  function take(files) {
    // A second choice of the same name replaces the first. Both would otherwise merge into one pin.
    picked = [...new Map([...roots(picked), ...roots(files)]).values()].flat();
    show();
  }
  return ask({
    title: 'Add content', label: 'Add', content: fields(),
    setUp(opened) {
      form = opened;
      $('[name=hidden]', form).onchange = show;
      acceptFiles(form, take);
      take(dropped);
    },
    async send({ cids, name, copies, expires }) {
      if (!included.length && !cids.trim()) throw new Failure(400, picked.length ? 'all chosen files are hidden' : 'choose files, or enter a CID');
      const options = { ...name && { name }, replication: copies, 'expire-at': expires && new Date(expires).toISOString() };
      for (const [root, files] of roots(included)) enqueue(root, files, { ...options, raise: true });
      picked = [];
      show();
      await pinLines(/** @type {HTMLTextAreaElement} */ ($('[name=cids]', form)), options);
    },
  });
}

/** @type {Actions} */
export const actions = { add: () => addContent() };
