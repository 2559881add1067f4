// State that the pages share, and the addresses of the pages.

export const state = {
  /** @type {Overview} */
  cluster: { peer: '', scope: 'read', gateway: null, quorum: false, voters: 0, voters_up: 0, peers: [], pins: null, repair: null, problems: [] },
  /** Page in the document. The address can already name the next one. */
  shown: route(),
};

/** Returns the parts of the address `#/NAME/ID?QUERY`. */
export function route() {
  const [, name = '', id = '', search] = location.hash.match(/^#\/([^/?]*)\/?([^?]*)\??(.*)$/) ?? [];
  return { name, id, query: /** @type {Query} */ (Object.fromEntries(new URLSearchParams(search))) };
}

/**
 * Returns the parameters that have a value, with a leading question mark.
 * @param {Record<string, unknown>} query
 */
export function search(query) {
  const given = Object.entries(query).filter(([, value]) => value).map(([name, value]) => [name, String(value)]);
  return given.length ? `?${new URLSearchParams(given)}` : '';
}

/** @type {(page: string, query?: Record<string, unknown>) => string} */
export const link = (page, query = {}) => `#/${page}${search(query)}`;

/** Draws the page again from fresh data. */
export const refresh = () => dispatchEvent(new Event('refresh'));

const SCOPES = ['read', 'pin', 'admin'];
/**
 * Returns whether the token has a scope. The peer enforces the scope, so this function only hides controls.
 * @param {Scope} scope
 */
export const may = (scope) => SCOPES.indexOf(state.cluster.scope) >= SCOPES.indexOf(scope);

/**
 * Sets an entry of a map that keeps the latest 500.
 * @template V
 * @param {Map<string, V>} map
 * @param {string} key
 * @param {V} value
 */
export function keep(map, key, value) {
  map.delete(key);
  map.set(key, value);
  if (map.size > 500) map.delete(map.keys().next().value ?? '');
}
