// Requests of the console: the only file that knows paths and parameters of the API.
'use strict';
{
  /** An error of the API: HTTP status (0 without a response), message and next step. */
  const failure = (status, message, hint = '') => Object.assign(new Error(message), { status, hint });

  const authorization = () => (sessionStorage.token ? { authorization: `Bearer ${sessionStorage.token}` } : {});

  /** Position in the log after the latest write. Reads with it include the write, also on a peer that is not the leader. */
  let written = {};
  const remember = (header) => {
    if (header('x-cluster-index')) written = { 'min-index': header('x-cluster-index'), epoch: header('x-cluster-epoch') };
  };

  /** Returns the text in the frames of a streamed response. Fails unless the last frame is `end`. Browsers cannot read trailers. */
  function unframe(bytes) {
    const decoder = new TextDecoder();
    let text = '';
    for (let at = 0, end; (end = bytes.indexOf(10, at)) >= 0;) {
      const line = new TextDecoder().decode(bytes.subarray(at, end));
      if (line === 'end') return text;
      if (line.startsWith('error ')) throw failure(500, line.slice('error '.length));
      if (!/^data \d+$/.test(line)) break;
      at = end + 1 + Number(line.slice('data '.length));
      text += decoder.decode(bytes.subarray(end + 1, at), { stream: true });
    }
    throw failure(0, 'the response is incomplete');
  }

  /** Sends a request. Returns the JSON values of the response and the cursor of the next page. */
  async function request(method, path, query = {}, body = undefined, headers = authorization()) {
    const given = new URLSearchParams(Object.entries(query).filter(([, value]) => value));
    // Without a limit, reads from a machine that lost its power would wait for minutes.
    const signal = method === 'GET' ? AbortSignal.timeout(10000) : undefined;
    // With credentials the browser opens its own password window on a 401.
    const response = await fetch(`${path}${given.size ? `?${given}` : ''}`, { method, headers: { ...headers, 'x-cluster-stream': 'frames' }, body, signal, credentials: 'omit' })
      .catch((error) => { throw failure(0, error.message); });
    const bytes = new Uint8Array(await response.arrayBuffer().catch((error) => { throw failure(0, error.message); }));
    const text = response.headers.get('x-cluster-stream') === 'frames' ? unframe(bytes) : new TextDecoder().decode(bytes);
    if (!response.ok) {
      let message = `${response.status} ${response.statusText}`;
      try { ({ message } = JSON.parse(text)); } catch { /* A proxy in front of the API has no JSON body. */ }
      if (response.status === 409 && method === 'GET') written = {}; // the cluster was recovered, so the position is of an earlier epoch
      throw failure(response.status, message, decodeURIComponent(response.headers.get('x-cluster-hint') ?? ''));
    }
    if (method !== 'GET') remember((name) => response.headers.get(name));
    const values = text.split('\n').filter(Boolean).map((line) => JSON.parse(line));
    return { values, cursor: response.headers.get('x-cluster-cursor') ?? '' };
  }
  const object = async (...options) => (await request(...options)).values[0];

  /** Calls `send` for every item, 8 at a time. Returns the results, and the first error. Only an item that is gone or refused lets the others continue. */
  async function each(items, send) {
    const done = [], queue = [...items];
    let error;
    await Promise.all(Array.from({ length: 8 }, async () => {
      while (queue.length) {
        try { done.push(await send(queue.pop())); } catch (problem) {
          error ??= problem;
          if (![404, 409].includes(problem.status)) queue.length = 0;
        }
      }
    }));
    return { done, error };
  }

  const CID = /^(Qm[1-9A-HJ-NP-Za-km-z]{44}|b[a-z2-7]{50,})$/;
  /** Parameters for the text of the search field: `key=value`, or a part of the names. */
  function search(text) {
    const [key, ...value] = text.split('=');
    return key && value.length ? { [`meta-${key}`]: value.join('=') } : { 'name-contains': text };
  }

  const explain = (cid) => object('GET', `/pins/${encodeURIComponent(cid)}/explain`, written);
  /** Statuses of `explain`, and what the list of pins calls them. */
  const LISTED = { fetching: 'pinning', waiting: 'pin_error', queued: 'pin_queued', ipfs_unreachable: 'cluster_error', down: 'cluster_error' };
  /** Returns the pin with a CID as the list has it, or nothing. A list cannot select CIDs. */
  async function pinsWithCid(cid) {
    const { pin, size, class: replicas, peers } = await explain(cid);
    const reports = peers.map((p) => [p.id, { peername: p.name, status: LISTED[p.status] ?? p.status }]);
    return pin ? [{ cid, name: pin.name, created: pin.timestamp, size, class: replicas, peer_map: Object.fromEntries(reports) }] : [];
  }

  /** Sends lines of pins. The result counts the lines, and names those that failed and the pins that other owners keep. */
  async function change(pins, query) {
    const sum = { applied: 0, unchanged: 0, failed: [], kept: [] }, size = 5000; // a request has at most 10,000 lines and 16 MiB
    for (let from = 0; from < pins.length; from += size) {
      const body = pins.slice(from, from + size).map((pin) => `${pin ? JSON.stringify(pin) : ''}\n`).join('');
      const { applied, unchanged, failed, kept = [] } = await object('POST', '/pins', query, body);
      sum.applied += applied;
      sum.unchanged += unchanged;
      sum.kept.push(...kept);
      for (const f of failed) sum.failed.push({ ...f, line: f.line + from });
    }
    return sum;
  }

  const claims = (cid, cursor, limit = 20) => request('GET', `/pins/${encodeURIComponent(cid)}/claims`, { ...written, limit, cursor });

  /** Whether the token is that of a tenant, who sees neither the peers nor other owners. */
  let isTenant = false;
  /** Returns the state of the cluster. For a tenant, it has no peers, and the member `tenant`. */
  async function overview(headers = authorization()) {
    if (!isTenant) {
      try { return await object('GET', '/overview', {}, undefined, headers); } catch (error) { if (error.status !== 403) throw error; }
    }
    isTenant = false;
    const tenant = await object('GET', '/tenant', {}, undefined, headers);
    isTenant = true;
    return { tenant, scope: tenant.scope, peers: [], problems: [], quorum: true };
  }
  /** Returns a pin of a tenant with the statuses of its copies, or nothing. */
  async function tenantPin(cid) {
    const path = encodeURIComponent(cid), get = (route) => object('GET', `/${route}/${path}`, written);
    try {
      const [pin, { peer_map }] = await Promise.all([get('allocations'), get('pins')]);
      const isStored = Object.values(peer_map).some(({ status }) => status === 'pinned');
      const stat = isStored && await object('GET', '/ipfs/stat', { arg: cid }).catch(() => null); // only files and directories have a size
      return { ...pin, created: pin.timestamp, size: stat?.size, peer_map };
    } catch (error) { if (error.status !== 404) throw error; }
  }

  globalThis.api = {
    overview,
    tenantPin,
    tenants: () => object('GET', '/tenants'),

    /** Returns one page of pins. A response can be short or empty before the end of the list. */
    async pins({ q = '', show, peer, cursor }, limit = 50) {
      if (CID.test(q.trim())) return { pins: isTenant ? [await tenantPin(q.trim())].filter(Boolean) : await pinsWithCid(q.trim()), cursor: '' };
      const query = { ...written, details: true, peer, ...search(q.trim()), ...show && (show === 'failing' ? { failing: true } : { replicas: show }) };
      const pins = [];
      for (let requests = 0; requests < 5 && pins.length < limit; requests++) {
        const page = await request('GET', '/pins', { ...query, limit: limit - pins.length, cursor });
        pins.push(...page.values);
        ({ cursor } = page);
        if (!cursor) break;
      }
      return { pins, cursor };
    },
    explain,
    /** Returns the copies of a pin when they suffice, or after 5 seconds. */
    waitForCopies: (cids) => object('GET', '/copies', { ...written, cids, wait: '5s' }),
    /** Returns one page of the claims on a CID. */
    claims,
    /** Returns the pins that the operator has on these CIDs, without the options of other owners. */
    async ownPins(cids) {
      const { done } = await each(cids, async (cid) => ({ cid, ...(await claims(cid, '', 1)).values[0] }));
      return done.filter(({ owner }) => owner?.kind === 'operator').map(({ owner, role, ending, since, ...pin }) => pin);
    },
    /** Pins CIDs, or with `restore` pins that `unpin` returned. */
    add: (pins, options = {}) => change(pins, { ...options, 'if-absent': true }),
    /** Returns what `unpin` would do. */
    planUnpin: (cids) => change(cids.map((cid) => ({ cid, unpin: true })), { 'dry-run': true }),
    /** Returns the former pins. A pin with `claims` stays. */
    unpin: (cids) => each(cids, (cid) => object('DELETE', `/pins/${cid}`)),
    retry: (cids) => each(cids, (cid) => object('POST', `/pins/${cid}/recover`)),
    /** Returns, starts (`POST`) or ends (`DELETE`) the verification of a pin, or of all pins. */
    verification: (cids, method = 'GET') => object(method, '/verify', { cids }),

    sites: () => object('GET', '/sites'),
    setSite: (host, target, force = false) => object('POST', `/sites/${encodeURIComponent(host)}`, {}, JSON.stringify({ target, force })),
    /** Returns the newest 100 versions of a site, the newest first. */
    versions: (host) => object('GET', `/sites/${encodeURIComponent(host)}/versions`),
    rollBack: (host, version) => object('POST', `/sites/${encodeURIComponent(host)}/rollback`, { version }),
    removeSite: (host) => object('DELETE', `/sites/${encodeURIComponent(host)}`),

    impact: (id) => object('GET', `/peers/${id}/impact`),
    cordon: (id, duration) => object('POST', `/peers/${id}/cordon`, { for: duration }),
    uncordon: (id) => object('POST', `/peers/${id}/uncordon`),
    drain: (id) => object('POST', `/peers/${id}/drain`),
    remove: (id) => object('DELETE', `/peers/${id}`),

    /** Returns the newest events, the newest first. */
    events: async ({ type = 'peer,repair,record,problem', ...query }) =>
      (await request('GET', '/events', { ...written, last: 100, type, ...query })).values.reverse(),

    /** Uploads the files of one pin. `fetch` reports no progress of an upload, so this is an XMLHttpRequest. */
    upload: ({ files, options }, onProgress) => new Promise((resolve, reject) => {
      const form = new FormData(), xhr = new XMLHttpRequest();
      for (const { file, path } of files) form.append('file', file, encodeURIComponent(path));
      xhr.open('POST', `/add?${new URLSearchParams({ 'stream-channels': false, 'cid-version': 1, ...options })}`);
      for (const [name, value] of Object.entries(authorization())) xhr.setRequestHeader(name, value);
      xhr.upload.onprogress = ({ loaded }) => onProgress(loaded);
      xhr.onerror = () => reject(failure(0, 'the connection was lost'));
      xhr.onload = () => {
        let result;
        try { result = JSON.parse(xhr.responseText); } catch { /* A proxy in front of the API has no JSON body. */ }
        if (xhr.status !== 200 || !result) return reject(failure(xhr.status, result?.message ?? `${xhr.status} ${xhr.statusText}`));
        remember((name) => xhr.getResponseHeader(name));
        resolve(result.at(-1)); // the last entry is the root
      };
      xhr.send(form);
    }),

    /** Exchanges a password for a token, or checks a token. The token lasts as long as the browser tab. */
    async signIn({ user, password, token }) {
      const basic = btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));
      isTenant = false;
      if (token) await overview({ authorization: `Bearer ${token}` });
      sessionStorage.token = token || (await object('POST', '/token', {}, undefined, { authorization: `Basic ${basic}` })).token;
    },
    signOut() { isTenant = false; sessionStorage.removeItem('token'); },
  };
}
