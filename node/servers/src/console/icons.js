// Icons for the kinds of files.
import { html } from './html.js';

const SHEET = 'M9.5 1.5h-6v13h9v-10zM9.5 1.5v3h3';
/** @type {[ending: RegExp, outline: string][]} */
const KINDS = [
  [/\/$/, 'M1.5 3h4.5l1.5 2h7v8h-13z'],
  [/\.(avif|gif|heic|ico|jpe?g|png|svg|tiff?|webp)$/i, 'M1.5 2.5h13v11h-13zM1.5 11.5l4-4 3 3 2-2 4 4M10.5 5.5h.01'],
  [/\.(avi|m4v|mkv|mov|mp4|webm)$/i, 'M1.5 2.5h13v11h-13zM6.5 5.5l4 2.5-4 2.5z'],
  [/\.(aac|flac|m4a|mp3|ogg|opus|wav)$/i, 'M6 12v-8.5l7-1.5v8.5M6 12a2 2 0 1 1 0-.1M13 10.5a2 2 0 1 1 0-.1'],
  [/\.(7z|car|gz|rar|tar|tgz|xz|zip|zst)$/i, 'M1.5 2.5h13v3h-13zM2.5 5.5v8h11v-8M6.5 8.5h3'],
  [/\.(css|html?|json|m?js|py|rs|sh|toml|ts|xml|ya?ml)$/i, 'M5 4.5l-3.5 3.5 3.5 3.5M11 4.5l3.5 3.5-3.5 3.5M9 3l-2 10'],
  [/\.(csv|docx?|epub|md|odt|pdf|txt|xlsx?)$/i, `${SHEET}M6 8h4M6 11h4`],
];

/** @param {string} name The name of a directory ends with a slash. */
export const icon = (name) =>
  html`<svg class="icon" viewBox="0 0 16 16" aria-hidden="true"><path d="${KINDS.find(([ending]) => ending.test(name))?.[1] ?? SHEET}"/></svg>`;
