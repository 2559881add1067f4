// Numbers, sizes, times and messages as people read them.
import { html } from './html.js';
import { state } from './state.js';

/**
 * Numbers that the peer does not know yet are `null`.
 * @type {(n: number | null | undefined) => string}
 */
export const number = (n) => n?.toLocaleString('en') ?? '…';
/** @type {(n: number | null, one: string, more?: string) => string} */
export const count = (n, one, more = `${one}s`) => `${number(n)} ${n === 1 ? one : more}`;

export const UNITS = ['B', 'kB', 'MB', 'GB', 'TB', 'PB'];
/** @param {number} n */
export function bytes(n) {
  const unit = Math.min(Math.floor(Math.log10(Math.max(n, 1)) / 3), UNITS.length - 1), size = n / 1000 ** unit;
  return `${size >= 100 ? Math.round(size) : Number(size.toPrecision(2))} ${UNITS[unit]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  const minutes = Math.max(Math.round(seconds / 60), 1);
  return minutes < 60 ? `${minutes} min` : minutes < 2880 ? `${Math.round(minutes / 60)} h` : `${Math.round(minutes / 1440)} days`;
}
/** @param {string} at */
export const age = (at) => duration((Date.now() - Date.parse(at)) / 1000);
/** @param {string | number} at */
export const day = (at) => new Date(at).toLocaleDateString('en-GB', { day: 'numeric', month: 'short', year: 'numeric' });
/** @param {string | number} at */
export const clock = (at) => new Date(at).toLocaleTimeString('en-GB', { hour: '2-digit', minute: '2-digit' });
/** @param {string} at */
export const isToday = (at) => day(at) === day(Date.now());
/**
 * Returns nothing for a missing time, and for Go's zero time, which is in the year 1.
 * @param {string | null | undefined} at
 */
export const time = (at) => at && Date.parse(at) > 0
  ? html`<time datetime="${at}" title="${day(at)}, ${clock(at)}">${isToday(at) ? clock(at) : day(at)}</time>` : null;
/** Returns the earliest value of a date field for an expiry. */
export const tomorrow = () => new Date(Date.now() + 24 * 3600 * 1000).toISOString().slice(0, 10);

/**
 * Lets a long name wrap after punctuation.
 * @param {string} name
 */
export const wrapping = (name) => name.split(/(?<=[/_.-])/).map((part) => html`${part}<wbr>`);
/** @param {string} id */
export const short = (id) => id.length > 20 ? `${id.slice(0, 11)}…${id.slice(-6)}` : id;

/**
 * Turns a message of the API into a sentence. Names of peers, files and hosts keep their case.
 * @param {string} message
 */
export function sentence(message) {
  const isName = !/^[a-z]+\b(?!-|\.\w)/.test(message) || state.cluster.peers.some((p) => p.name && message.startsWith(p.name));
  return message && `${isName ? message[0] : message[0].toUpperCase()}${message.slice(1).replace(/\.$/, '')}.`;
}

/**
 * Shows a next step. Its command comes last, after a colon. A page that has a button for the step omits the command.
 * @param {string | undefined} hint
 */
export function nextStep(hint, hasButton = false) {
  const [step, command] = (hint ?? '').replaceAll('`', '').split(/: (?=ipfs-cluster-)/);
  return command && !hasButton ? html`${sentence(step).slice(0, -1)}: <code>${command}</code>` : sentence(step);
}
