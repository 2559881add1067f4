// The view "Sites" and its actions. They use the parts of app.js.
'use strict';

/** Time after which a deployment stops waiting for copies, in milliseconds. */
const COPIES_TIMEOUT = 10 * 60 * 1000;

/** The pin or the other domain that a site shows. */
function siteContent({ target, unpinned, denied }) {
  const [, kind, root, ...path] = target.split('/'), below = path.map((name) => `/${name}`);
  const fault = (denied || unpinned) && html` <b class="warn">${denied ? 'Denied' : 'Not pinned'}</b>`;
  if (kind === 'ipns') return html`Same as ${root}${below}${fault}`;
  return fault ? html`${copyable(root, short(root))}${fault}`
    : html`<a href="${link(`pin/${root}`)}"><code>${short(root)}${below}</code></a>`;
}

/** A version as a choice for a rollback. */
function versionChoice({ number, target, deployed_at: at, size, by, live, unpinned, denied }, chosen) {
  const [, kind, root, ...path] = target.split('/');
  return html`<label class="version"><input class="write" type="radio" name="version" value="${number}" required${live && new Html(' disabled')}${number === chosen && new Html(' checked')}>
    <span><b>Version ${number}${live && ' (live)'}</b> <code>${[kind === 'ipfs' ? short(root) : root, ...path].join('/')}</code>
      ${(denied || unpinned) && html`<b class="warn">${denied ? 'Denied' : 'Not pinned'}</b>`}<br>
      <small>${time(at)}${size && `, ${bytes(size)}`}${by && `, by ${by}`}</small></span></label>`;
}

async function sitesView() {
  const sites = await api.sites(), create = act('deploy', 'New site', false, 'admin');
  const rows = sites.map((site) => [
    html`<b data-site="${site.host}">${site.url ? html`<a href="${site.url}" target="_blank" rel="noreferrer">${wrapping(site.host)}</a>` : wrapping(site.host)}</b>${
      !cluster.tenant && site.tenant && html` <small>of ${site.tenant}</small>`}`,
    siteContent(site), time(site.updated_at),
    html`<div class="actions">${site.versions > 1 && html`<button data-do="versions" data-value="${site.host}">Versions…</button>`}
      ${!site.versions && site.previous && act('rollBack', 'Roll back…', site.host)}${act('deploy', 'Deploy…', site.host)}${act('removeSite', 'Remove…', site.host, 'admin')}</div>`]);
  if (!rows.length) {
    return ['Sites', html`<h1 class="unseen">Sites</h1><div class="empty"><h2>No sites yet</h2>
      <p>Drop the directory of a website here. The gateways of all peers then serve it under your domain.</p>${create}</div>`];
  }
  return ['Sites', html`<section class="verdict"><h1>Sites</h1>
      <p class="write">Drop a directory on a site to deploy a new version.</p><div class="actions">${create}</div></section>
    ${!sites[0].url && !cluster.tenant && html`<section><b class="warn">This peer has no gateway.</b> Set <code>gateway_listen_multiaddress</code> on the peers that serve the sites.</section>`}
    <section>${table('sites', ['Domain', 'Content', 'Updated', html`<span class="unseen">Actions</span>`], rows)}</section>`];
}

/** Returns the files of a directory, or loose files, as one upload. Hidden files such as .git and .env stay private. */
function siteUpload(roots) {
  const isDirectory = roots.length === 1 && roots[0].files[0].path.includes('/');
  const files = roots.flatMap((root) => root.files)
    .map(({ file, path }) => ({ file, path: `site/${isDirectory ? path.slice(path.indexOf('/') + 1) : path}` }))
    .filter(({ path }) => !/\/\.(?!well-known\/)/.test(path));
  return { files, size: files.reduce((sum, { file }) => sum + file.size, 0) };
}

/** Waits until the peer reports that a pin has its minimum number of copies. */
async function waitForCopies(cid) {
  for (const end = Date.now() + COPIES_TIMEOUT; ;) {
    const { state } = await api.waitForCopies(cid);
    if (state === 'enough') return;
    if (!['fetching', 'failing'].includes(state) || Date.now() > end) throw new Error(`the site is unchanged: ${cluster.tenant ? 'the peers lack their copies' : (await api.explain(cid)).message}`);
  }
}

/** Returns the host of a domain or its URL, or nothing. */
function hostOf(typed) {
  try {
    const { host, pathname } = new URL(`http://${typed.trim().replace(/^https?:\/\//i, '')}`);
    return pathname === '/' && host.match(/^((?:[\w-]+\.)+[\w-]*[a-z][\w-]*)\.?$/)?.[1];
  } catch { return false; }
}

const siteActions = {
  /** Uploads a directory, and switches a site to it after it has its copies. */
  async deploy({ dataset: { value } }, dropped = []) {
    const sent = openDialog(value ? `Deploy to ${value}` : 'Deploy a site', html`
      <div class="drop"><p>Drop the directory that contains index.html here, or</p>
        <label class="button">Choose a directory<input type="file" webkitdirectory></label><ul id="picked" class="names" aria-live="polite"></ul></div>
      <label>Domain<input name="host" value="${value}" placeholder="example.org" required autocapitalize="none" spellcheck="false"></label>
      <p class="quiet">The site switches after the peers have their copies. Earlier versions stay pinned.</p>`, 'Deploy');
    $('[name=host]', dialog).oninput = ({ target }) => target.setCustomValidity(hostOf(target.value) ? '' : 'Enter a domain such as example.org.');
    let picked;
    dialog.take = (roots) => {
      picked = siteUpload(roots);
      const hasIndex = picked.files.some(({ path }) => path === 'site/index.html');
      $('button.main', dialog).disabled = !hasIndex;
      $('#picked').innerHTML = text(roots.length > 0 && html`<li>${roots.length === 1 && roots[0].name} <small>${count(picked.files.length, 'file')}, ${bytes(picked.size)}</small></li>
        ${!hasIndex && html`<li class="bad">index.html is missing. Choose the directory of the built site, such as dist or public.</li>`}`);
    };
    dialog.take(dropped);
    const form = await sent;
    dialog.take = null;
    if (!form) return;
    const host = hostOf(form.get('host'));
    upload([{ ...picked, name: host }], { deploy: host }, async (cid, item) => {
      item.step = 'Waiting for copies';
      showUploads();
      await waitForCopies(cid);
      item.url = (await api.setSite(host, cid)).url;
      render();
    });
  },
  /** Lists the versions of a site, and rolls back to the chosen one. */
  async versions({ dataset: { value } }) {
    const versions = await api.versions(value), live = versions.find((version) => version.live)?.number ?? 0;
    const chosen = versions.find(({ number }) => number < live)?.number;
    const form = await openDialog(`Versions of ${value}`, html`
      <div class="versions" role="radiogroup" aria-label="Versions" tabindex="0">${versions.map((version) => versionChoice(version, chosen))}</div>
      ${versions.length === 100 && html`<p class="quiet">List all versions with <code>ipfs-cluster-ctl site history ${value}</code>.</p>`}`, 'Roll back', 'main write');
    if (!form) return;
    await api.rollBack(value, form.get('version'));
    notify(`${value} shows version ${form.get('version')}.`);
  },
  /** Returns to the previous content while a peer is too old for versions. */
  async rollBack({ dataset: { value } }) {
    const previous = (await api.sites()).find((site) => site.host === value)?.previous;
    if (!previous || !await openDialog(`Roll back ${value}?`, html`<p>Visitors then see the previous version: <code>${previous}</code></p>`, 'Roll back')) return;
    await api.setSite(value, previous);
    notify(`${value} shows its previous version.`);
  },
  async removeSite({ dataset: { value } }) {
    const site = (await api.sites()).find((site) => site.host === value);
    if (!site || !await openDialog(`Remove ${value}?`, html`<p>The gateways stop serving this domain. Its content stays pinned.</p>`, 'Remove', 'danger')) return;
    await api.removeSite(value);
    // The operator would own the site afterwards.
    notify(`${value} removed.`, (cluster.tenant || !site.tenant) && (() => api.setSite(value, site.target, true)));
  },
};
