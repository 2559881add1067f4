// Queue of uploads, and its panel.
import { errorText } from './dialog.js';
import { bytes, number, short } from './format.js';
import { $, fill, html } from './html.js';
import { sendFiles } from './http.js';
import { copyable, outside } from './parts.js';
import { sizeOf } from './picker.js';
import { link, refresh } from './state.js';

/**
 * @typedef {object} Upload
 * @property {string} name
 * @property {number} size
 * @property {number} sent Part of the request that is sent, from 0 to 1.
 * @property {AbortController} stop
 * @property {'waiting' | 'sending' | 'copying' | 'switching' | 'done' | 'failed' | 'canceled'} state `switching` cannot be canceled.
 * @property {() => void} retry Queues the same files again.
 * @property {string} [cid]
 * @property {unknown} [note] Error or warning.
 * @property {[url: string | null, label: string]} [result] Address of a site or a preview.
 */

/** @type {Upload[]} */
const uploads = [];
let queue = Promise.resolve();

/** @param {Upload} upload */
const canCancel = ({ state }) => ['waiting', 'sending', 'copying'].includes(state);
/** @param {Upload} upload */
const isBusy = (upload) => canCancel(upload) || upload.state === 'switching';

/** @param {Upload} upload */
function status({ name, size, sent, state, cid, result }) {
  if (state === 'failed') return html`<b class="bad">Failed</b>`;
  if (state === 'canceled') return html`<small>Canceled</small>`;
  if (cid && state === 'done') return (result && outside(...result)) || html`<a href="${link(`pin/${cid}`)}">Open pin</a>`;
  const step = { waiting: 'Waiting', sending: `${bytes(sent * size)} of ${bytes(size)}`, copying: 'Waiting for copies', switching: 'Publishing', done: '' }[state];
  return html`<small>${step}</small><progress max="1" value="${sent}" aria-label="${name}"></progress>`;
}

/** @param {Upload} upload */
const item = (upload) => html`<li><b>${upload.name}</b>${canCancel(upload)
  && html`<button class="plain" data-do="cancelUpload" data-value="${uploads.indexOf(upload)}" aria-label="Cancel ${upload.name}">Cancel</button>`}${
  upload.state === 'failed' && html`<button class="plain" data-do="retryUpload" data-value="${uploads.indexOf(upload)}" aria-label="Retry ${upload.name}">Retry</button>`}${status(upload)}
  ${upload.cid && html`<p>${copyable(upload.cid, short(upload.cid))}</p>`}
  ${upload.note && html`<p class="${upload.state === 'failed' ? 'bad' : 'warn'}">${upload.note}</p>`}</li>`;

export function showUploads() {
  const busy = uploads.filter(isBusy).length, failed = uploads.filter((u) => u.state === 'failed'), others = uploads.filter((u) => u.state !== 'failed');
  // Thousands of files can be dropped at once.
  const next = busy ? others.findIndex(isBusy) : others.length, shown = [...failed.slice(0, 10), ...others.slice(Math.max(next - 5, 0)).slice(0, 10)];
  fill($('#uploads'), uploads.length > 0 && html`<div class="bar"><h2 aria-live="polite">${busy ? 'Uploading' : uploads.every((u) => u.state === 'done') ? 'Uploaded' : 'Uploads'}</h2>
      ${busy ? busy > 1 && html`<button class="plain" data-do="cancelUpload">Cancel all</button>` : html`<button class="plain" data-do="closeUploads">Close</button>`}</div>
    <ul>${shown.map(item)}</ul>
    ${uploads.length > shown.length && html`<p>${number(uploads.length - busy)} of ${number(uploads.length)} ended${failed.length > 0 && `, ${number(failed.length)} failed`}</p>`}`);
  onbeforeunload = busy ? (event) => event.preventDefault() : null;
}

/**
 * Queues the upload of one pin. Uploads run one after the other, so that the first pin exists early.
 * @param {string} name
 * @param {Picked[]} files
 * @param {Record<string, unknown>} options Parameters of `/add`.
 * @param {(cid: string, upload: Upload) => Promise<void>} [finish] Further step.
 */
export function enqueue(name, files, options, finish) {
  const retry = () => enqueue(name, files, options, finish);
  /** @type {Upload} */
  const upload = { name, size: sizeOf(files), retry, sent: 0, stop: new AbortController(), state: 'waiting' }, { signal } = upload.stop;
  if (uploads.push(upload) <= 10) showUploads();
  queue = queue.then(async () => {
    if (signal.aborted) return;
    try {
      upload.state = 'sending';
      const { cid, warning } = await sendFiles(files, { name, ...options }, signal, (sent) => { upload.sent = sent; showUploads(); });
      Object.assign(upload, { cid, note: warning });
      await finish?.(cid, upload);
      upload.state = 'done';
    } catch (error) {
      if (!signal.aborted) Object.assign(upload, { state: 'failed', note: errorText(error) });
    }
    showUploads();
    if (!uploads.some(isBusy)) refresh();
  });
}

/** @type {Actions} */
export const actions = {
  cancelUpload(index) {
    for (const upload of (index ? [uploads[Number(index)]] : uploads).filter(canCancel)) {
      if (upload.state === 'sending' && upload.sent === 1) upload.note = 'All files were sent, so the peer may still pin them.';
      upload.state = 'canceled';
      upload.stop.abort();
    }
    showUploads();
  },
  retryUpload(index) {
    uploads.splice(Number(index), 1)[0].retry();
    showUploads();
  },
  closeUploads() {
    uploads.length = 0;
    showUploads();
  },
};
