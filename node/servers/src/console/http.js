// Sends requests to the REST API with the token of the user, and reads their responses.
import { search } from './state.js';

/** Time without data after which a read fails, in milliseconds. A machine that lost its power would block reads for minutes. */
const TIMEOUT = 10_000;
/** The same time for content, which the peer may have to fetch. */
const CONTENT_TIMEOUT = 60_000;

/** Error of the API or of the user. */
export class Failure extends Error {
  /**
   * @param {number} status HTTP status, or 0 without a response.
   * @param {string} message
   * @param {string} hint Next step.
   */
  constructor(status, message, hint = '') {
    super(message);
    this.status = status;
    this.hint = hint;
  }
}

/** @param {unknown} error */
export const asFailure = (error) => error instanceof Failure ? error : new Failure(500, error instanceof Error ? error.message : String(error));
/** @type {(status: number) => (error: unknown) => null} Returns a handler that turns one status into `null`. */
export const except = (status) => (error) => { if (asFailure(error).status === status) return null; throw error; };
/** @type {(error: Error) => never} */
const lost = (error) => { throw new Failure(0, error.message); };

/** @returns {Record<string, string>} */
const authorization = () => sessionStorage.token ? { authorization: `Bearer ${sessionStorage.token}` } : {};

/**
 * Position in the log after the latest write. Reads with the position include the write, also on a peer that is not the leader.
 * @type {Record<string, string | null>}
 */
export let written = {};
/** @param {(name: string) => string | null} header */
function remember(header) {
  if (header('x-cluster-index')) written = { 'min-index': header('x-cluster-index'), epoch: header('x-cluster-epoch') };
}

/** @type {(status: number, statusText: string, body: string, hint: string | null) => Failure} */
function failureOf(status, statusText, body, hint) {
  let message;
  try { ({ message } = JSON.parse(body)); } catch { /* A proxy in front of the API has no JSON body. */ }
  return new Failure(status, message ?? `${status} ${statusText}`.trim(), decodeURIComponent(hint ?? ''));
}

/**
 * Yields the data in the frames of a response. Fails unless the last frame is `end`. Browsers cannot read trailers.
 * @param {AsyncIterable<Uint8Array<ArrayBuffer>>} pieces
 */
async function* unframe(pieces) {
  const decoder = new TextDecoder();
  let line = '', left = 0;
  for await (const piece of pieces) {
    for (let at = 0; at < piece.length;) {
      if (left > 0) {
        const data = piece.subarray(at, at + left);
        at += data.length;
        left -= data.length;
        yield data;
        continue;
      }
      const end = piece.indexOf(10, at);
      line += decoder.decode(piece.subarray(at, end < 0 ? undefined : end), { stream: end < 0 });
      if (end < 0) break;
      if (line === 'end') return;
      if (line.startsWith('error ')) throw new Failure(500, line.slice('error '.length));
      if (!/^data \d+$/.test(line)) throw new Failure(0, 'the response is malformed');
      [at, left, line] = [end + 1, Number(line.slice('data '.length)), ''];
    }
  }
  throw new Failure(0, 'the response is incomplete');
}

/**
 * Yields the lines of a body that are not empty.
 * @param {AsyncIterable<Uint8Array>} pieces
 */
export async function* lines(pieces) {
  const decoder = new TextDecoder();
  let rest = '';
  for await (const piece of pieces) {
    const parts = decoder.decode(piece, { stream: true }).split('\n');
    parts[0] = rest + parts[0];
    rest = parts.pop() ?? '';
    yield* parts.filter(Boolean);
  }
  if (rest) yield rest;
}

/** @typedef {{query?: Record<string, unknown>, body?: string, headers?: Record<string, string>, signal?: AbortSignal}} Options */

/**
 * Sends a request. The download ends when the caller stops reading `body`, or with `signal`. Only reads of content have a signal.
 * @param {string} method
 * @param {string} path
 * @param {Options} options
 */
export async function open(method, path, { query = {}, body, headers, signal } = {}) {
  const idle = new AbortController();
  /** @type {<T>(step: Promise<T>) => Promise<T>} */
  const inTime = (step) => {
    const timer = method === 'GET' ? setTimeout(() => idle.abort(new Error('the request timed out')), signal ? CONTENT_TIMEOUT : TIMEOUT) : undefined;
    return step.catch(lost).finally(() => clearTimeout(timer));
  };
  const response = await inTime(fetch(path + search(query), {
    method, body, headers: { ...authorization(), ...headers, 'x-cluster-stream': 'frames' },
    signal: signal ? AbortSignal.any([signal, idle.signal]) : idle.signal,
    credentials: 'omit', // With credentials, the browser opens its own password window on a 401.
  }));
  if (!response.ok) {
    // The cluster was recovered, so the position is of an earlier epoch.
    if (response.status === 409 && query.epoch) written = {};
    throw failureOf(response.status, response.statusText, await inTime(response.text()), response.headers.get('x-cluster-hint'));
  }
  if (method !== 'GET') remember((name) => response.headers.get(name));
  async function* pieces() {
    const reader = response.body?.getReader();
    if (!reader) return;
    try {
      for (let next; !(next = await inTime(reader.read())).done;) yield next.value;
    } finally {
      reader.cancel().catch(() => { /* The stream has failed before. */ });
    }
  }
  return { headers: response.headers, body: response.headers.get('x-cluster-stream') === 'frames' ? unframe(pieces()) : pieces() };
}

/**
 * Returns the JSON values of a response, and the cursor of the next page.
 * @type {(method: string, path: string, options?: Options) => Promise<{values: any[], cursor: string}>}
 */
export async function request(method, path, options) {
  const { headers, body } = await open(method, path, options), values = [];
  for await (const line of lines(body)) values.push(JSON.parse(line));
  return { values, cursor: headers.get('x-cluster-cursor') ?? '' };
}

/**
 * Uploads the files of one pin. `fetch` reports no progress of an upload, so this is an XMLHttpRequest.
 * @param {Picked[]} files
 * @param {Record<string, unknown>} options
 * @param {AbortSignal} signal
 * @param {(part: number) => void} onProgress Receives the sent part, from 0 to 1.
 * @returns {Promise<{cid: string, warning?: string}>}
 */
export function sendFiles(files, options, signal, onProgress) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const form = new FormData(), xhr = new XMLHttpRequest();
    for (const { file, path } of files) form.append('file', file, encodeURIComponent(path));
    xhr.open('POST', `/add${search({ 'stream-channels': 'false', 'cid-version': 1, ...options })}`);
    for (const [name, value] of Object.entries(authorization())) xhr.setRequestHeader(name, value);
    signal.addEventListener('abort', () => xhr.abort());
    xhr.upload.onprogress = ({ loaded, total }) => onProgress(total && loaded / total);
    xhr.onabort = () => reject(signal.reason);
    xhr.onerror = () => reject(new Failure(0, 'the connection was lost'));
    xhr.onload = () => {
      let root;
      try { root = JSON.parse(xhr.responseText).at(-1); } catch { /* An error is no array. */ }
      if (xhr.status !== 200 || !root) return reject(failureOf(xhr.status, xhr.statusText, xhr.responseText, xhr.getResponseHeader('x-cluster-hint')));
      remember((name) => xhr.getResponseHeader(name));
      resolve(root);
    };
    xhr.send(form);
  });
}
