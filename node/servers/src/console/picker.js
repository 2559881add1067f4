// Lets the user choose or drop files, and separates the hidden ones.
import { count, number } from './format.js';
import { html } from './html.js';

/** @type {WeakMap<Element, (files: Picked[]) => void>} Receivers of the forms that accept files. */
const receivers = new WeakMap();

/** @type {(label: string, isDirectory: boolean) => Html} The input stays in the order of the tab key. */
export const chooser = (label, isDirectory) =>
  html`<label class="button">${label}<input class="unseen" type="file" ${isDirectory ? html`webkitdirectory` : html`multiple`}></label>`;

/** @type {(form: HTMLElement, take: (files: Picked[]) => void) => void} Passes chosen and dropped files to `take`. */
export function acceptFiles(form, take) {
  receivers.set(form, take);
  form.addEventListener('change', ({ target }) => {
    if (!(target instanceof HTMLInputElement) || !target.files?.length) return;
    take([...target.files].map((file) => ({ file, path: file.webkitRelativePath || file.name })));
    // Otherwise, choosing the same directory again causes no event.
    target.value = '';
  });
}

/** Returns the receiver of the open dialog, if it accepts files. */
export const dialogReceiver = () => receivers.get(document.querySelector('dialog[open] form') ?? document.body);

/** @type {(entry: FileSystemEntry, path: string) => Promise<Picked[]>} */
async function filesOf(entry, path) {
  if (entry.isFile) return [{ file: await new Promise((resolve, reject) => /** @type {FileSystemFileEntry} */ (entry).file(resolve, reject)), path }];
  const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader(), files = [];
  for (let /** @type {FileSystemEntry[]} */ some; (some = await new Promise((resolve, reject) => reader.readEntries(resolve, reject))).length;) {
    for (const child of some) files.push(await filesOf(child, `${path}/${child.name}`));
  }
  return files.flat();
}

/** @type {(transfer: DataTransfer) => Promise<Picked[]>} Returns all files of a drop, with their paths. */
export async function droppedFiles({ items }) {
  const entries = [...items].map((item) => item.webkitGetAsEntry()).filter((entry) => entry !== null);
  return (await Promise.all(entries.map((entry) => filesOf(entry, entry.name)))).flat();
}

/** @param {Picked[]} files */
export const sizeOf = (files) => files.reduce((sum, { file }) => sum + file.size, 0);

/**
 * Separates the files that have a name with a leading dot in their path, such as `.env` and `.git/config`.
 * @param {Picked[]} files
 * @param {string} [exception] Name that is not hidden.
 */
export function splitHidden(files, exception) {
  const visible = [], names = new Set();
  for (const picked of files) {
    const name = picked.path.split('/').find((part) => part.startsWith('.') && part !== exception);
    if (name) names.add(name); else visible.push(picked);
  }
  const hidden = files.length - visible.length, listed = [...names].sort().slice(0, 5).join(', ');
  return { visible, hidden: hidden > 0 && `${count(hidden, 'hidden file')} (${listed}${names.size > 5 ? ` and ${number(names.size - 5)} more` : ''})` };
}
