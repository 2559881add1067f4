// Pages that replace a page which failed to load, including "Sign in".
import * as api from './api.js';
import { errorText, notify } from './dialog.js';
import { html, valuesOf } from './html.js';
import { go } from './parts.js';

const SIGN_IN = html`<form class="sign-in" data-do="signIn"><h1>Sign in</h1>
  <label>User<input name="user" autocomplete="username"></label>
  <label>Password<input name="password" type="password" autocomplete="current-password"></label>
  <label>Or a token<input name="token" type="password" autocomplete="off" placeholder="ict_…"></label>
  <button class="main">Sign in</button></form>`;

/** @type {Record<string, Html>} Lists that lead away from a missing object, by the name of its page. */
const LIST = { peer: go('#/', 'Show all peers'), site: go('#/sites', 'Show all sites'), tenant: go('#/tenants', 'Show all tenants') };

/** @type {(error: import('./http.js').Failure, page: string) => Page} */
export function errorPage(error, page) {
  const { status, message } = error, cause = html`<p>${errorText(error)}</p>`;
  if (status === 401) return ['Sign in', SIGN_IN];
  const [title, more] = status === 404 ? ['Not found', [cause, LIST[page] ?? go('#/pins', 'Show all pins')]]
    : status === 403 ? ['Not permitted', html`${cause}<button data-do="signOut">Sign out</button>`]
      : status === 503 ? ['This peer is not ready', cause]
        : status === 0 ? ['This peer does not respond', html`<p>The console tries again every 5 seconds. Every peer serves it: you can open it on another one.</p><small>${message}</small>`]
          : ['This did not work', cause];
  return [title, html`<div class="empty"><h1>${title}</h1>${more}</div>`];
}

/** @type {Actions} A reload keeps the selection, the uploads and the files of one user from the next. */
export const actions = {
  async signIn(_, form) {
    const followsOther = Boolean(sessionStorage.token);
    try { await api.signIn(valuesOf(form)); } catch (error) { return notify(errorText(error)); }
    if (followsOther) location.reload(); else notify('');
  },
  signOut() {
    sessionStorage.removeItem('token');
    location.reload();
  },
};
