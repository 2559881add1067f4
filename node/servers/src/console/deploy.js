// Dialogs that upload a directory as a new site, a new version or a preview.
import * as api from './api.js';
import { ask, notify } from './dialog.js';
import { bytes, count } from './format.js';
import { $, fill, html, valuesOf } from './html.js';
import { Failure, except } from './http.js';
import { copiesField, options } from './parts.js';
import { acceptFiles, chooser, sizeOf, splitHidden } from './picker.js';
import { state } from './state.js';
import { enqueue, showUploads } from './uploads.js';

/** Time after which a deployment stops waiting for copies, in milliseconds. */
const COPIES_TIMEOUT = 10 * 60 * 1000;
/** Files that can provide the front page. The peer checks the rules. */
const FRONT_FILES = ['site/index.html', 'site/_redirects', 'site/_headers'];
const LIFETIMES = [['24h', '1 day'], ['168h', '7 days'], ['720h', '30 days'], ['2160h', '90 days']];

/** @param {string} typed A domain or its URL. */
export function hostOf(typed) {
  try {
    const { host, pathname } = new URL(`http://${typed.trim().replace(/^https?:\/\//i, '')}`);
    return (pathname === '/' && host.match(/^((?:[\w-]+\.)+[\w-]*[a-z][\w-]*)\.?$/)?.[1]) || '';
  } catch { return ''; }
}

const DIRECTORY_FIELD = html`<div class="drop"><p>Drop the directory that contains index.html here, or</p>${chooser('Choose a directory', true)}
  <ul class="names picked" aria-live="polite"></ul></div>`;

/**
 * Lets a dialog accept one directory, or the loose files of one. Returns a function that returns the files to upload.
 * @type {(form: HTMLElement, dropped: Picked[]) => () => Picked[]}
 */
function acceptDirectory(form, dropped) {
  /** @type {Picked[]} */
  let files = [];
  /** @param {Picked[]} picked */
  function take(picked) {
    const root = picked[0]?.path.split('/')[0], isDirectory = picked.every(({ path }) => path.startsWith(`${root}/`));
    const { visible, hidden } = splitHidden(picked.map(({ file, path }) => ({ file, path: isDirectory ? `site${path.slice(root.length)}` : `site/${path}` })), '.well-known');
    const hasFront = visible.some(({ path }) => FRONT_FILES.includes(path));
    files = visible;
    $('[value=yes]', form).toggleAttribute('disabled', !hasFront);
    fill($('.picked', form), picked.length > 0 && html`<li>${isDirectory && root} <small>${count(files.length, 'file')}, ${bytes(sizeOf(files))}</small></li>
      ${hidden && html`<li class="quiet">The upload omits ${hidden}.</li>`}
      ${!hasFront && html`<li class="bad">index.html is missing. Choose the directory of the built site, such as dist or public.</li>`}`);
  }
  acceptFiles(form, take);
  take(dropped);
  return () => files;
}

/**
 * Uploads the files of a site, and calls `publish` after the upload has its minimum number of copies.
 * @type {(name: string, to: {host: string, replication?: string}, files: Picked[], publish: (cid: string) => Promise<[url: string | null, label: string]>) => void}
 */
function uploadSite(name, { host, replication }, files, publish) {
  enqueue(name, files, { name: host, deploy: host, replication }, async (cid, upload) => {
    upload.state = 'copying';
    showUploads();
    for (const end = Date.now() + COPIES_TIMEOUT; ;) {
      const { state: copies } = await api.waitForCopies(cid);
      upload.stop.signal.throwIfAborted();
      if (copies === 'enough') break;
      if (!['fetching', 'failing'].includes(copies) || Date.now() > end) {
        throw new Failure(503, `the site is unchanged: ${state.cluster.tenant ? 'the peers lack their copies' : (await api.explain(cid)).message}`);
      }
    }
    upload.state = 'switching';
    showUploads();
    upload.result = await publish(cid);
  });
}

/** @type {(host: string, dropped?: Picked[]) => Promise<unknown>} Deploys to a site. Without a host, the dialog asks for one. */
export async function deploy(host, dropped = []) {
  const existing = new Set(host ? [host] : (await api.sites()).map((site) => site.host));
  let files = () => dropped, warn = () => {};
  return ask({
    title: host ? `Deploy to ${host}` : 'Deploy a site', label: 'Deploy',
    content: html`${DIRECTORY_FIELD}${!host && html`<label>Domain<input name="host" placeholder="example.org" required autocapitalize="none" spellcheck="false"></label>
      <p class="warn exists" role="status"></p>`}${copiesField()}
      <label>Message<input name="message" maxlength="256" placeholder="Optional"></label>
      <p class="quiet">The site switches after the peers have their copies. Earlier versions stay pinned.</p>`,
    setUp(form) {
      files = acceptDirectory(form, dropped);
      if (host) return;
      const field = /** @type {HTMLInputElement} */ ($('[name=host]', form));
      field.oninput = warn = () => {
        const typed = hostOf(valuesOf(form).host), exists = existing.has(typed);
        field.setCustomValidity(typed ? '' : 'Enter a domain such as example.org.');
        fill($('.exists', form), exists && html`<b>${typed} exists already.</b> This deployment replaces its live version.`);
        fill($('[value=yes]', form), exists ? 'Replace live site' : 'Deploy');
      };
    },
    async send(values) {
      const target = host || hostOf(values.host), isNew = !existing.has(target);
      const wasCreated = async () => isNew && Boolean(await api.site(target).catch(except(404)));
      if (await wasCreated()) {
        existing.add(target);
        warn();
        throw new Failure(409, 'the site was created while this dialog was open');
      }
      uploadSite(target, { host: target, replication: values.copies }, files(), async (cid) => {
        if (await wasCreated()) throw new Failure(409, 'the site is unchanged: another deployment created it during the upload');
        const { url, warnings } = await api.setSite(target, cid, false, values.message);
        if (warnings) notify(`${target}: ${warnings.join('; ')}.`, false, true);
        return [url, 'Open site'];
      });
    },
  });
}

/** @type {Actions} */
export const actions = {
  deploy: (host) => deploy(host),
  deployPreview(host) {
    /** @type {() => Picked[]} */
    let files;
    return ask({
      title: `New preview of ${host}`, label: 'Deploy preview',
      content: html`${DIRECTORY_FIELD}<div class="row even">
          <label>Name<input name="name" placeholder="pr-42" required pattern=".*[A-Za-z0-9].*" autocapitalize="none" spellcheck="false"></label>
          <label>Ends after<select name="lifetime">${options('168h', LIFETIMES)}</select></label></div>
        <p class="quiet">The preview gets its own address, and replaces a preview of the same name. The live site stays as it is.</p>`,
      setUp(form) { files = acceptDirectory(form, []); },
      send: ({ name, lifetime }) => uploadSite(`${name} of ${host}`, { host }, files(),
        async (cid) => [(await api.setPreview(host, name, cid, lifetime)).url, 'Open preview']),
    });
  },
};
