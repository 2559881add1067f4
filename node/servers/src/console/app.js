// Starts the console, and draws the page that the address names.
//
// A page is a module with a `view`, which loads data and returns markup, and with `actions` for its buttons. Each view runs again every 5 seconds.
import * as add from './add.js';
import * as api from './api.js';
import * as catalogs from './catalogs.js';
import * as denylist from './denylist.js';
import * as deploy from './deploy.js';
import { isDialogOpen } from './dialog.js';
import * as errors from './errors.js';
import * as events from './events.js';
import * as files from './files.js';
import * as folders from './folders.js';
import { clock } from './format.js';
import * as home from './home.js';
import { $, fill, html, revealed } from './html.js';
import { asFailure } from './http.js';
import { listen } from './input.js';
import * as names from './names.js';
import * as overview from './overview.js';
import { peerName } from './parts.js';
import * as peer from './peer.js';
import * as pinActions from './pin-actions.js';
import * as pin from './pin.js';
import * as pins from './pins.js';
import * as site from './site.js';
import * as sites from './sites.js';
import { keep, may, route, state } from './state.js';
import * as tenants from './tenants.js';
import * as tokens from './tokens.js';
import * as trash from './trash.js';
import * as uploads from './uploads.js';
import * as verify from './verify.js';

const REFRESH_INTERVAL = 5000;

/** @type {Record<string, View>} */
const SHARED_VIEWS = { pins: pins.view, files: files.view, folders: folders.view, folder: folders.folderView,
  sites: sites.view, site: site.view, names: names.view, tokens: tokens.view, trash: trash.view };
/** @type {Record<string, View>} */
const TENANT_VIEWS = { ...SHARED_VIEWS, '': home.view, pin: pin.tenantView };
/** @type {Record<string, View>} */
const OPERATOR_VIEWS = {
  ...SHARED_VIEWS, '': overview.view, pin: pin.view, peer: peer.view, verify: verify.view, events: events.view, denylist: denylist.view,
  catalogs: catalogs.view, tenants: tenants.view, tenant: tenants.detailView,
};
/** @type {Record<string, string>} Entries of the navigation for pages that have none. */
const PARENT = { pin: 'pins', files: 'pins', folder: 'folders', site: 'sites', tenant: 'tenants', peer: '', verify: '' };

const main = $('#main');
const views = () => state.cluster.tenant ? TENANT_VIEWS : OPERATOR_VIEWS;

/** @type {(page: Page) => void} */
function show([title, content, finish]) {
  document.title = `${revealed(title)} – IPFS Cluster`;
  fill(main, content);
  finish?.();
}

/** @type {(page: string, isSignedIn: boolean) => void} Shows the pages that the token may open, and the account. */
function showHeader(page, isSignedIn) {
  const { tenant, peer: id } = state.cluster;
  for (const entry of $('.top nav').querySelectorAll('a')) {
    const name = entry.hash.slice(2);
    entry.hidden = !isSignedIn || !Object.hasOwn(views(), name) || (entry.matches('.admin') && !may('admin'));
    entry.ariaCurrent = name === (PARENT[page] ?? page) ? 'page' : null;
  }
  // On a phone, the entries scroll sideways.
  if (hasMoved || !main.childElementCount) $('.top nav').scrollLeft = ($('.top [aria-current]')?.offsetLeft ?? 0) - innerWidth / 3;
  $('.top [data-do=add]').hidden = !isSignedIn || !may('pin');
  fill($('#seen'), isSignedIn && html`<span>${tenant ? `Signed in as ${tenant.name}` : `Connected to ${peerName(id)}`}</span>${
    sessionStorage.token && html` <button class="plain" data-do="signOut">Sign out</button>`}`);
}

let renders = 0, running = 0, lastSuccess = 0;
/** Whether the focus and the scroll position still belong to the former page. */
let hasMoved = false;
/** @type {Map<string, number>} Scroll positions by address, for Back. */
const scrolled = new Map();

/** Draws the page from fresh data. Only the latest call changes the document. */
async function render() {
  const mine = ++renders, address = route(), { name, id, query } = address;
  const timer = setTimeout(() => main.childElementCount || show(['Loading', html`<p class="empty" aria-busy="true">Loading…</p>`]), 200);
  const isSamePage = () => name === state.shown.name && id === state.shown.id;
  /** @param {Page} page */
  const replace = (page) => {
    if (!isSamePage()) main.replaceChildren();
    state.shown = address;
    show(page);
  };
  let notice = '', isWritable;
  running++;
  try {
    const cluster = await api.overview();
    if (mine !== renders) return;
    state.cluster = cluster;
    showHeader(name, true);
    const page = await views()[Object.hasOwn(views(), name) ? name : ''](id, query);
    if (mine !== renders) return;
    replace(page);
    lastSuccess = Date.now();
    isWritable = cluster.quorum;
    if (!isWritable && name) notice = `Nothing can be changed now: only ${cluster.voters_up} of ${cluster.voters} voting peers respond.`;
  } catch (thrown) {
    if (mine !== renders) return;
    const error = asFailure(thrown);
    // With these statuses, only the address is wrong.
    isWritable = [400, 403, 404, 410].includes(error.status) && state.cluster.quorum;
    if (error.status === 401) showHeader(name, false);
    if (lastSuccess && error.status === 0) notice = `No response since ${clock(lastSuccess)}. This is the last known state.`;
    else replace(errors.errorPage(error, name));
  } finally {
    clearTimeout(timer);
    running--;
  }
  for (const button of document.querySelectorAll('.write')) button.toggleAttribute('disabled', !isWritable);
  fill($('#notice'), notice);
  if (hasMoved) {
    hasMoved = false;
    scrollTo(0, scrolled.get(location.href) ?? 0);
    if (!isDialogOpen()) main.focus({ preventScroll: true });
  }
}

history.scrollRestoration = 'manual';
addEventListener('hashchange', ({ oldURL }) => {
  keep(scrolled, oldURL, scrollY);
  // A filter with the focus would keep its text.
  if (document.activeElement instanceof HTMLElement && !isDialogOpen()) document.activeElement.blur();
  files.forgetContent();
  hasMoved = true;
  render();
});
addEventListener('click', ({ target }) => target instanceof Element && scrolled.delete(target.closest('a')?.href ?? ''));
addEventListener('refresh', render);
setInterval(() => document.hidden || isDialogOpen() || running || render(), REFRESH_INTERVAL);

const modules = [add, catalogs, denylist, deploy, errors, files, names, peer, pinActions, pins, site, tenants, tokens, trash, uploads, verify];
listen(Object.assign({}, ...modules.map((module) => module.actions)), render);
render();
