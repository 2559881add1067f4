// Turns clicks, keys, typed filters and dropped files into actions.
import { addContent } from './add.js';
import { deploy } from './deploy.js';
import { isDialogOpen, notify, notifyError } from './dialog.js';
import { $, valuesOf } from './html.js';
import { dialogReceiver, droppedFiles } from './picker.js';
import { link, may, refresh, state } from './state.js';

/** @type {(event: Event, selector: string) => HTMLElement | null} */
const closest = ({ target }, selector) => target instanceof Element ? target.closest(selector) : null;

/** @type {Actions} */
const common = {
  skip: () => $('#main').focus(),
  async copy(value, button) {
    // The clipboard is missing on plain HTTP from another machine.
    if (!navigator.clipboard) return void prompt('Copy this:', value);
    await navigator.clipboard.writeText(value);
    // A dialog covers the messages.
    if (isDialogOpen()) button.textContent = button.ariaLabel = 'Copied'; else notify('Copied.');
  },
};

/** @type {(event: KeyboardEvent, render: () => Promise<void>) => Promise<void>} */
async function onKey(event, render) {
  const row = closest(event, 'tbody tr'), box = row?.querySelector('input');
  const next = { ArrowDown: row?.nextElementSibling, ArrowUp: row?.previousElementSibling }[event.key];
  if (event.key === 'k' && (event.ctrlKey || event.metaKey) && !isDialogOpen()) {
    event.preventDefault();
    if (!$('[type=search]')) {
      history.pushState(null, '', '#/pins');
      await render();
    }
    $('[type=search]')?.focus();
  } else if (next) {
    event.preventDefault();
    $(event.target === box ? 'input' : 'a, button', next)?.focus();
  } else if (box && event.key === ' ' && closest(event, 'a')) {
    event.preventDefault();
    box.click();
  }
}

/** @param {DragEvent} event */
async function onDrop(event) {
  if (!event.dataTransfer?.files.length) return;
  event.preventDefault();
  const { name, id } = state.shown, host = name === 'site' ? id : closest(event, 'tr')?.querySelector('[data-site]')?.getAttribute('data-site') ?? '';
  const files = await droppedFiles(event.dataTransfer);
  if (isDialogOpen()) return dialogReceiver()?.(files);
  if (!may('pin') || $('.top [data-do=add]').matches(':disabled')) return notify('Nothing can be added now.');
  if (!files.length) return notify('The directory has no files.');
  await (['site', 'sites'].includes(name) ? deploy(host, files) : addContent(files));
  refresh();
}

/**
 * Listens to the user.
 * @param {Actions} pageActions
 * @param {() => Promise<void>} render
 */
export function listen(pageActions, render) {
  const actions = { ...common, ...pageActions };
  /** @param {HTMLElement} element */
  async function run(element) {
    const { do: name = '', value = '' } = element.dataset;
    try { await actions[name](value, element); } catch (error) { notifyError(error); }
    if (!isDialogOpen() && !(name in common)) refresh();
  }
  addEventListener('click', (event) => {
    const button = closest(event, '[data-do]:not(form)');
    if (button?.matches('a')) event.preventDefault();
    if (button) run(button);
  });
  addEventListener('submit', (event) => {
    const form = closest(event, 'form[data-do]');
    event.preventDefault();
    if (form) run(form);
  });

  // Filters are in the address, so links can be shared, and Back restores them.
  let typing = 0;
  addEventListener('hashchange', () => clearTimeout(typing));
  addEventListener('input', (event) => {
    const form = closest(event, '.filters');
    if (!form) return;
    clearTimeout(typing);
    const address = link(state.shown.name, valuesOf(form));
    typing = setTimeout(() => {
      history.replaceState(null, '', address);
      refresh();
    }, closest(event, '[type=search]') ? 250 : 0);
  });
  addEventListener('keydown', (event) => onKey(event, render));

  let dragging = 0;
  addEventListener('dragover', (event) => {
    if (!event.dataTransfer?.types.includes('Files')) return;
    event.preventDefault();
    document.body.classList.add('dropping');
    clearTimeout(dragging);
    dragging = setTimeout(() => document.body.classList.remove('dropping'), 200);
  });
  addEventListener('drop', (event) => onDrop(event).catch(notifyError));
}
