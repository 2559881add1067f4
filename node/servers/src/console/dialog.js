// Dialogs and short messages above the page.
import { nextStep, sentence } from './format.js';
import { $, fill, html, valuesOf } from './html.js';
import { asFailure } from './http.js';
import { refresh } from './state.js';

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {Html} content
 * @property {string} [label] Text of the button that confirms. Without it, the dialog only informs.
 * @property {boolean} [danger] Whether the action destroys something. The focus then starts at "Cancel".
 * @property {(form: HTMLElement) => void} [setUp] Runs after the dialog has opened.
 * @property {(values: Record<string, string>, closed: AbortSignal) => unknown} [send] Performs the action. After an error, the dialog stays open with its values.
 */

export const isDialogOpen = () => Boolean(document.querySelector('dialog[open]'));

/** @param {unknown} error */
export function errorText(error) {
  const { message, hint } = asFailure(error);
  return html`${message.split('\n').map((line, i) => html`${i > 0 && html`<br>`}${sentence(line)}`)} ${nextStep(hint)}`;
}

/**
 * Opens a dialog. Resolves to whether the action was performed.
 * @param {Question} question
 * @returns {Promise<boolean>}
 */
export function ask({ title, content, label, danger, setUp, send }) {
  // A second click can arrive while the first one loads the data of its dialog.
  if (isDialogOpen()) return Promise.resolve(false);
  const dialog = document.body.appendChild(document.createElement('dialog'));
  dialog.setAttribute('aria-labelledby', 'dialog-title');
  fill(dialog, html`<form method="dialog"><h2 id="dialog-title">${title}</h2>${content}<p class="bad error" role="alert"></p>
    <footer>${label && html`<button class="${danger ? 'danger' : 'main'}" value="yes">${label}</button>`}
      <button type="button" value="no"${danger && html` autofocus`}>${label ? 'Cancel' : 'Close'}</button></footer></form>`);
  const form = $('form', dialog);
  dialog.showModal();
  setUp?.(form);
  return new Promise((resolve) => {
    /** @param {boolean} isDone */
    const close = (isDone) => {
      dialog.close();
      dialog.remove();
      resolve(isDone);
    };
    // A request that is in flight cannot be taken back, so its result decides.
    const isBusy = () => form.ariaBusy === 'true';
    const closed = new AbortController();
    dialog.onclose = () => {
      closed.abort();
      if (isBusy()) dialog.remove(); else close(false);
    };
    $('[value=no]', form).onclick = () => dialog.close();
    form.onsubmit = async (event) => {
      event.preventDefault();
      if (isBusy()) return;
      form.ariaBusy = 'true';
      fill($('.error', form), '');
      try {
        await send?.(valuesOf(form), closed.signal);
        close(true);
      } catch (error) {
        if (dialog.open) fill($('.error', form), errorText(error));
        else { notifyError(error); close(false); }
      }
      form.ariaBusy = null;
    };
  });
}

let timer = 0;
/**
 * Shows a message for ten seconds, with a button if the action can be undone.
 * @param {unknown} message
 * @param {(() => Promise<unknown>) | false} [undo]
 * @param {boolean} [stays] Whether the message stays until the user closes it, or until the next one.
 */
export function notify(message, undo, stays) {
  const toast = $('#toast'), hide = () => toast.replaceChildren();
  hide();
  fill(toast, html`${message}${undo ? html` <button class="plain">Undo</button>` : ''}${stays && html` <button class="plain" value="no">Dismiss</button>`}`);
  const offerAgain = (/** @type {unknown} */ error) => notify(html`The undo failed. ${errorText(error)}`, undo, true);
  if (undo) $('button', toast).onclick = () => { hide(); undo().catch(offerAgain).then(refresh); };
  const hideUnlessUsed = () => { if (toast.matches(':hover, :focus-within')) timer = setTimeout(hideUnlessUsed, 2000); else hide(); };
  clearTimeout(timer);
  if (stays) $('[value=no]', toast).onclick = hide; else timer = setTimeout(hideUnlessUsed, 10_000);
}

/** @type {(label: string, cancel: () => void) => (part: number) => void} Shows a progress bar until the next message. Returns the function that moves it. */
export function notifyProgress(label, cancel) {
  const toast = $('#toast');
  notify(html`${label} <progress aria-label="${label}"></progress> <button class="plain">Cancel</button>`);
  clearTimeout(timer);
  $('button', toast).onclick = cancel;
  const bar = $('progress', toast);
  return (part) => bar.setAttribute('value', String(part));
}

/** @param {unknown} error */
export function notifyError(error) {
  const { message, hint } = asFailure(error);
  notify(html`Failed: ${message}. ${nextStep(hint)}`);
}
