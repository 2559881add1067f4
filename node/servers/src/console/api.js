// Paths and parameters of the REST API. The pages know none of them.
import { Failure, asFailure, except, lines, open, request, written } from './http.js';
import { state } from './state.js';

/** @type {(strings: TemplateStringsArray, ...values: string[]) => string} Builds a path with escaped segments. */
const at = (strings, ...values) => String.raw(strings, ...values.map(encodeURIComponent));
/** @type {(method: string, path: string, options?: import('./http.js').Options) => Promise<any>} */
const object = async (method, path, options) => (await request(method, path, options)).values[0];
/** @type {(path: string, query?: Record<string, unknown>) => Promise<any>} */
const get = (path, query) => object('GET', path, { query });
/** @type {(path: string, body?: object, query?: Record<string, unknown>) => Promise<any>} */
const post = (path, body, query) => object('POST', path, { query, body: JSON.stringify(body) });
/** @type {(path: string, query?: Record<string, unknown>) => Promise<any>} */
const remove = (path, query) => object('DELETE', path, { query });

/**
 * Calls `send` for each CID, 8 at a time. Returns the results and the worst error. Only a pin that is gone or refused lets the others continue.
 * @template T
 * @param {string[]} cids
 * @param {(cid: string) => Promise<T>} send
 * @param {AbortSignal} [stop] Skips the CIDs that are not sent yet.
 */
async function each(cids, send, stop) {
  const queue = [...cids], result = { done: /** @type {T[]} */ ([]), error: /** @type {Failure | null} */ (null) };
  await Promise.all(Array.from({ length: 8 }, async () => {
    for (let cid; !stop?.aborted && (cid = queue.pop());) {
      try { result.done.push(await send(cid)); } catch (error) {
        const failure = asFailure(error), isFatal = ![404, 409].includes(failure.status);
        if (isFatal || !result.error) result.error = failure;
        if (isFatal) queue.length = 0;
      }
    }
  }));
  return result;
}

// Cluster

let isTenant = false;
/** @type {(headers?: Record<string, string>) => Promise<Overview>} */
export async function overview(headers) {
  const cluster = !isTenant && await object('GET', '/overview', { headers }).catch(except(403));
  if (cluster) return cluster;
  isTenant = false;
  const tenant = await object('GET', '/tenant', { headers });
  isTenant = true;
  return { tenant, scope: tenant.scope, peer: '', gateway: tenant.gateway ?? null, quorum: true, voters: 0, voters_up: 0, peers: [], pins: null, repair: null, problems: [] };
}
/** @type {() => Promise<Sample[]>} */
export const history = () => get('/overview/history');
/** @type {(query: Query) => Promise<ClusterEvent[]>} Returns the newest events, the newest first. */
export const events = async ({ type = 'peer,repair,record,problem', peer, cid, before }) =>
  (await request('GET', '/events', { query: { ...written, last: 100, type, peer, cid, before } })).values.reverse();

/** @type {(id: string) => Promise<Impact>} */
export const impact = (id) => get(at`/peers/${id}/impact`);
/** @type {(id: string, duration?: string) => Promise<unknown>} */
export const cordon = (id, duration) => post(at`/peers/${id}/cordon`, undefined, { for: duration });
/** @param {string} id */
export const uncordon = (id) => post(at`/peers/${id}/uncordon`);
/** @param {string} id */
export const drain = (id) => post(at`/peers/${id}/drain`);
/** @param {string} id */
export const removePeer = (id) => remove(at`/peers/${id}`);

/**
 * Exchanges a password for a token, or checks a token. The token lasts as long as the browser tab.
 * @param {Record<string, string>} form
 */
export async function signIn({ user, password, token }) {
  const basic = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));
  isTenant = false;
  if (token) await overview({ authorization: `Bearer ${token.trim()}` });
  sessionStorage.token = token.trim() || (await object('POST', '/token', { headers: { authorization: `Basic ${basic}` } })).token;
}

// Pins

/** @typedef {{pins: ListedPin[], cursor: string}} PinPage */

/** @type {(cid: string) => Promise<Explanation>} */
export const explain = (cid) => get(at`/pins/${cid}/explain`, written);
/** @type {(cid: string, cursor?: string, limit?: number) => Promise<{values: Claim[], cursor: string}>} */
export const claims = (cid, cursor, limit = 20) => request('GET', at`/pins/${cid}/claims`, { query: { ...written, limit, cursor } });
/** @type {(cid: string) => Promise<Pin | null>} */
export const allocation = (cid) => get(at`/allocations/${cid}`, written).catch(except(404));

/** @type {(cid: string) => Promise<Pin & ListedPin | null>} Returns a pin of a tenant with the statuses of its copies. */
export async function tenantPin(cid) {
  const [pin, status] = await Promise.all([allocation(cid), get(at`/pins/${cid}`, written).catch(except(404))]);
  if (!pin || !status) return null;
  const isStored = Object.values(status.peer_map).some((copy) => copy.status === 'pinned');
  // Only files have a size.
  const entry = isStored ? await get('/ipfs/stat', { arg: cid }).catch(() => null) : null;
  return { ...pin, created: pin.timestamp, size: entry?.size, peer_map: status.peer_map };
}

/** @type {Record<string, string>} Statuses of `explain`, and their names in the list of pins. */
const LISTED = { fetching: 'pinning', waiting: 'pin_error', queued: 'pin_queued', ipfs_unreachable: 'cluster_error', down: 'cluster_error' };
/** @type {(cid: string) => Promise<ListedPin | null>} */
export async function listedPin(cid) {
  if (state.cluster.tenant) return tenantPin(cid);
  const { pin, size, class: replicas, peers } = await explain(cid);
  const reports = peers.map((p) => [p.id, { peername: p.name, status: LISTED[p.status] ?? p.status }]);
  return pin && { cid, name: pin.name, created: pin.timestamp, size, class: replicas, peer_map: Object.fromEntries(reports) };
}

/**
 * Fills a page with at most 5 requests, because a response can be short or empty before the end of the list.
 * @type {(query: Record<string, unknown>, cursor: string, limit: number) => Promise<PinPage>}
 */
async function pinPage({ tenant, ...query }, cursor, limit) {
  const found = [];
  for (let requests = 0; requests < 5 && found.length < limit; requests++) {
    const page = await request('GET', '/pins', {
      ...asTenant(String(tenant ?? '')), query: { ...written, ...query, details: true, limit: Math.min(limit - found.length, 1000), cursor },
    });
    found.push(...page.values);
    ({ cursor } = page);
    if (!cursor) break;
  }
  return { pins: found, cursor };
}

/** Returns the CID in `CID`, `ipfs://CID` or the link of a gateway, if the link has no path. */
export const cidOfLink = (/** @type {string} */ text) =>
  text.match(/(?:^|[/:])(Qm[1-9A-HJ-NP-Za-km-z]{44}|b[a-z2-7]{58,})(?:\.ipfs\.[^/?#]+)?\/?(?:[?#].*)?$/)?.[1];
const CID_START = /^(Qm[1-9A-HJ-NP-Za-km-z]*|ba[fg][a-z2-7]*)(?:….*)?$/;
/** Marks the cursors of a search by CID or by metadata. The cursors of the API contain no dots. */
const NOT_BY_NAME = 'by.';

/**
 * Returns one page of pins. `q` is a CID, the start of a CID, `key=value`, or a part of a name.
 * @type {(query: Query, limit?: number) => Promise<PinPage>}
 */
export async function pins({ q = '', show, peer, tenant, order, cursor = '' }, limit = 50) {
  const text = q.trim(), cid = cidOfLink(text), start = text.match(CID_START)?.[1];
  const filter = { peer, tenant, ...show === 'failing' ? { failing: true } : { replicas: show } };
  // A long start of a CID looks like a whole one.
  const exact = cid && await listedPin(cid).catch(except(400));
  if (exact) return { pins: [exact], cursor: '' };
  const [, key, value] = text.match(/^([^=]+)=(.+)$/) ?? [];
  // Names such as "bagel" and "a=b" look like the other searches.
  const special = start ? { 'cid-prefix': start } : key && { order, [`meta-${key}`]: value };
  if (special && (!cursor || cursor.startsWith(NOT_BY_NAME))) {
    const page = await pinPage({ ...filter, ...special }, cursor.slice(NOT_BY_NAME.length), limit);
    if (cursor || page.cursor || page.pins.length) return { pins: page.pins, cursor: page.cursor && NOT_BY_NAME + page.cursor };
  }
  return pinPage({ ...filter, order, 'name-contains': text }, cursor, limit);
}

/** A request has at most 10,000 lines and 16 MiB. */
const BULK_LINES = 5000;
/** @type {(changes: object[], query?: Record<string, unknown>) => Promise<BulkResult>} */
async function change(changes, query) {
  /** @type {BulkResult} */
  const sum = { applied: 0, unchanged: 0, failed: [], kept: [] };
  for (let from = 0; from < changes.length; from += BULK_LINES) {
    const body = changes.slice(from, from + BULK_LINES).map((line) => `${JSON.stringify(line)}\n`).join('');
    const { applied, unchanged, failed, kept = [] } = await object('POST', '/pins', { query, body });
    sum.applied += applied;
    sum.unchanged += unchanged;
    sum.kept.push(...kept);
    for (const line of failed) sum.failed.push({ ...line, line: line.line + from });
  }
  return sum;
}
/** @type {(added: object[], options?: Record<string, unknown>) => Promise<BulkResult>} Pins CIDs. Existing pins stay as they are. */
export const addPins = (added, options) => change(added, { ...options, 'if-absent': true });
/** @type {(cid: string, changes: PinChanges) => Promise<Pin>} Changes only the given options. */
export const editPin = (cid, changes) => post(at`/pins/${cid}/options`, changes);
/** @type {(cids: string[]) => Promise<BulkResult>} Returns the effects that `unpin` would have. */
export const planUnpin = (cids) => change(cids.map((cid) => ({ cid, unpin: true })), { 'dry-run': true });
/** @type {(cids: string[], stop: AbortSignal, onEach: () => void) => Promise<{done: Pin[], error: Failure | null}>} Returns the former pins. A pin with `claims` stays. */
export const unpin = (cids, stop, onEach) => each(cids, (cid) => remove(at`/pins/${cid}`).finally(onEach), stop);
/** @param {string[]} cids */
export const retry = (cids) => each(cids, (cid) => post(at`/pins/${cid}/recover`));
/** @type {(cid: string) => Promise<{state: string}>} Returns when the copies of a pin suffice, or after 5 seconds. */
export const waitForCopies = (cid) => get('/copies', { ...written, cids: cid, wait: '5s' });
/** @type {(cid: string, method?: string) => Promise<{peers: VerifyingPeer[]}>} Returns, starts (`POST`) or ends (`DELETE`) a verification. */
export const verification = (cid, method = 'GET') => object(method, '/verify', { query: { cids: cid } });

// Trash

/** @typedef {{cids?: string[], since: string, until?: string}} TrashSelection */

/** @type {() => Promise<TrashInfo>} */
export const trashInfo = () => get('/trash/info', written);

/** @type {(q: string, limit: number) => Promise<TrashEntry[]>} Returns the newest entries. `q` is a CID or a part of a name. */
export async function trash(q, limit) {
  const text = q.trim(), cids = cidOfLink(text);
  const exact = cids ? await request('GET', '/trash', { query: { cids, limit } }).catch(except(400)) : null;
  return (exact?.values.length ? exact : await request('GET', '/trash', { query: { 'name-contains': text, limit } })).values;
}

/** @type {(path: string, query: Record<string, unknown>, onProgress?: (report: TrashReport) => void) => Promise<TrashReport>} */
async function changeTrash(path, query, onProgress) {
  let report;
  for await (const line of lines((await open('POST', path, { query })).body)) {
    report = JSON.parse(line);
    onProgress?.(report);
  }
  if (!report?.done) throw new Failure(0, 'the response is incomplete', 'repeat the action for the remaining entries');
  return report;
}
/** @param {string} until */
export const emptyTrash = (until) => changeTrash('/trash/empty', { until });

/** Number of CIDs in an address. Servers and proxies limit its length. */
const QUERY_CIDS = 50;
/** @type {(selection: TrashSelection, onProgress?: (report: TrashReport) => void) => Promise<TrashReport>} Reports progress only without `cids`. */
export async function restoreTrash({ cids, ...times }, onProgress) {
  if (!cids) return changeTrash('/trash/restore', times, onProgress);
  const groups = Array.from({ length: Math.ceil(cids.length / QUERY_CIDS) }, (_, i) => cids.slice(i * QUERY_CIDS, (i + 1) * QUERY_CIDS).join());
  const { done, error } = await each(groups, (group) => changeTrash('/trash/restore', { ...times, cids: group }));
  if (error) throw error;
  const sum = (/** @type {Exclude<keyof TrashReport, 'errors' | 'missing_cids' | 'unknown_cids' | 'conflicts' | 'warning'>} */ key) => done.reduce((n, report) => n + report[key], 0);
  return {
    rows: sum('rows'), without_expiry: sum('without_expiry'), failed: sum('failed'), stored: sum('stored'), missing: sum('missing'), incomplete: sum('incomplete'),
    errors: done.flatMap((report) => report.errors), missing_cids: done.flatMap((report) => report.missing_cids),
    unknown_cids: done.flatMap((report) => report.unknown_cids ?? []), conflicts: done.flatMap((report) => report.conflicts ?? []),
  };
}

// Content

/** @type {(path: string, signal: AbortSignal) => Promise<Entry>} */
export const stat = (path, signal) => object('GET', '/ipfs/stat', { query: { arg: path }, signal });

/** @type {(path: string, skip: number, limit: number, signal: AbortSignal) => Promise<Entry[]>} Ends the download after `limit` entries. */
export async function list(path, skip, limit, signal) {
  const entries = [];
  for await (const line of lines((await open('GET', '/ipfs/ls', { query: { arg: path }, signal })).body)) {
    if (skip-- <= 0 && entries.push(JSON.parse(line)) >= limit) break;
  }
  return entries;
}

/**
 * Returns the first `size` bytes of a file. Fails if fewer arrive, or with `isWhole` if more arrive.
 * @type {(path: string, size: number, isWhole: boolean, signal: AbortSignal, onProgress?: (part: number) => void) => Promise<Blob>}
 */
export async function read(path, size, isWhole, signal, onProgress) {
  const parts = [];
  let received = 0;
  for await (const piece of (await open('GET', '/ipfs/cat', { query: { arg: path }, signal })).body) {
    // Browsers can move blobs to the disk.
    parts.push(new Blob([piece.subarray(0, size - received)]));
    received += piece.length;
    onProgress?.(received / size);
    if (isWhole && received > size) throw new Failure(500, `the file is larger than its stated size of ${size} bytes`);
    if (!isWhole && received >= size) break;
  }
  if (received < size) throw new Failure(0, `the file is incomplete: ${received} of ${size} bytes arrived`);
  // With another type, a blob could run as a page of this origin.
  return new Blob(parts, { type: 'application/octet-stream' });
}

// Folders

/** @type {() => Promise<Folder[]>} */
export const folders = () => get('/folders');
/** @type {(name: string, tenant: string) => Promise<Folder>} */
export const folder = (name, tenant) => object('GET', at`/folders/${name}`, asTenant(tenant));
/** @type {(name: string, tenant: string, before: string | undefined, limit: number) => Promise<Version[]>} */
export const folderVersions = (name, tenant, before, limit) => object('GET', at`/folders/${name}/versions`, { ...asTenant(tenant), query: { before, limit } });

// Sites

/** @type {() => Promise<Site[]>} */
export const sites = () => get('/sites');
/** @type {(host: string) => Promise<Site>} */
export const site = (host) => get(at`/sites/${host}`);
/** @type {(host: string, target: string, force?: boolean, message?: string) => Promise<Site>} */
export const setSite = (host, target, force = false, message = '') => post(at`/sites/${host}`, { target, force }, { message });
/** @param {string} host */
export const removeSite = (host) => remove(at`/sites/${host}`);
/** @type {(host: string, before: string | undefined, limit: number) => Promise<Version[]>} Returns the newest first. */
export const versions = (host, before, limit) => get(at`/sites/${host}/versions`, { before, limit });
/** @type {(host: string, version: string) => Promise<Site>} */
export const rollBack = (host, version) => post(at`/sites/${host}/rollback`, undefined, { version });
/** @type {(host: string, name: string, target: string, lifetime: string) => Promise<Preview>} */
export const setPreview = (host, name, target, lifetime) => post(at`/sites/${host}/previews/${name}`, { target }, { 'expire-in': lifetime });
/** @type {(host: string, name: string) => Promise<unknown>} */
export const removePreview = (host, name) => remove(at`/sites/${host}/previews/${name}`);

// Names

/** @type {() => Promise<Name[]>} */
export const names = () => get('/names');
/** @param {string} label */
export const addKey = (label) => post(at`/keys/${label}`, {});
/** @param {string} label */
export const removeKey = (label) => remove(at`/keys/${label}`);
/** @type {(label: string, target: string) => Promise<Name>} */
export const publish = (label, target) => post(at`/names/${label}/publish`, { target });
/** @param {string} name */
export const keepName = (name) => post(at`/names/${name}`);
/** @param {string} name */
export const forgetName = (name) => remove(at`/names/${name}`);

// Catalogs

/** @type {() => Promise<Catalog[]>} */
export const catalogs = () => get('/catalogs');
/** @type {(name: string, settings: CatalogSettings, isDryRun: boolean) => Promise<Catalog>} */
export const createCatalog = (name, settings, isDryRun) => post(at`/catalogs/${name}`, settings, { 'dry-run': isDryRun });
/** @param {string} name */
export const removeCatalog = (name) => remove(at`/catalogs/${name}`);

// Access

/** @type {(tenant: string) => import('./http.js').Options} Lets the operator act as a tenant. */
const asTenant = (tenant) => tenant ? { headers: { 'x-cluster-tenant': tenant } } : {};
/** @type {(tenant: string) => Promise<Token[]>} */
export const tokens = (tenant) => object('GET', '/tokens', asTenant(tenant));
/** @type {(tenant: string, host: string, token: object) => Promise<Token & {token: string}>} */
export const createToken = (tenant, host, token) =>
  object('POST', host ? at`/sites/${host}/tokens` : '/tokens', { ...asTenant(tenant), body: JSON.stringify(token) });
/** @type {(tenant: string, name: string) => Promise<unknown>} */
export const revokeToken = (tenant, name) => object('DELETE', at`/tokens/${name}`, asTenant(tenant));

/** @type {() => Promise<Tenant[]>} */
export const tenants = () => get('/tenants');
/** @type {(name: string, settings: object) => Promise<Tenant>} */
export const setTenant = (name, settings) => post(at`/tenants/${name}`, settings);
/** @type {(name: string, purge: boolean) => Promise<unknown>} */
export const removeTenant = (name, purge) => remove(at`/tenants/${name}`, { purge });

/** @type {() => Promise<Denylist>} */
export const denylist = () => get('/denylist');
/** @type {(content: string) => Promise<{path: string, denied_by: string | null}>} */
export const checkDenied = (content) => object('GET', '/denylist/check', { query: { arg: content }, signal: new AbortController().signal });
/** @type {(rules: string[], note: string, unpin: boolean) => Promise<{changed: number, unpinned?: number, missing_paths?: string[], unchecked_paths?: number}>} */
export const deny = (rules, note, unpin) => post('/denylist/add', { rules, note }, { unpin });
/** @param {string} rule */
export const allow = (rule) => post('/denylist/remove', { rules: [rule] });
