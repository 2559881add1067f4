// Shows the content of a file without running it.
//
// The console's origin holds the user's token. So images become pixels on a canvas, videos get the type of a video, and all other formats, also HTML and SVG, are only text.
import * as api from './api.js';
import { bytes } from './format.js';
import { html } from './html.js';

const TEXT_BYTES_MAX = 100_000, IMAGE_BYTES_MAX = 20_000_000, IMAGE_PIXELS_MAX = 100_000_000, VIDEO_BYTES_MAX = 100_000_000;
/** Longest side of a shown image, in pixels. */
const CANVAS_MAX = 2000;
/** First bytes of PNG, JPEG, GIF, WebP and AVIF. */
const IMAGE_START = /^(\x89PNG|\xff\xd8\xff|GIF8[79]a|RIFF.{4}WEBP|.{4}ftypavi[fs])/s;

/** First bytes of MP4, QuickTime and WebM. */
const VIDEO_START = /^(.{4}ftyp(iso|mp4|avc|M4V|qt|dash)|.E\xdf\xa3)/s;

/** Address of the latest video. */
let video = '';
/** @type {ImageBitmap | null} The latest image. */
let image = null;
/** @type {WeakMap<HTMLCanvasElement, ImageBitmap>} */
const drawn = new WeakMap();

/** @param {string} text */
const note = (text) => html`<p class="viewer quiet">${text}</p>`;

/** Releases the memory of the latest image and video. */
export function forgetMedia() {
  URL.revokeObjectURL(video);
  image?.close();
  image = null;
}

/** Paints the latest image, if the page has its canvas. */
export function drawImage() {
  const canvas = document.querySelector('canvas');
  if (!canvas || !image || drawn.get(canvas) === image) return;
  const context = canvas.getContext('2d');
  if (!context) return;
  context.reset();
  context.imageSmoothingQuality = 'high';
  context.drawImage(image, 0, 0, canvas.width, canvas.height);
  drawn.set(canvas, image);
}

/** @type {(file: Blob, name: string, signal: AbortSignal) => Promise<Html>} */
async function showImage(file, name, signal) {
  const decoded = await createImageBitmap(file).catch(() => null);
  signal.throwIfAborted();
  if (!decoded) return note('The browser cannot read this image.');
  forgetMedia();
  image = decoded;
  const { width, height } = decoded, scale = Math.min(1, CANVAS_MAX / Math.max(width, height));
  return html`<div class="viewer"><canvas role="img" aria-label="${name}" width="${Math.ceil(width * scale)}" height="${Math.ceil(height * scale)}"></canvas></div>
    <p class="quiet">${width} × ${height} pixels</p>`;
}

/** @type {(start: Uint8Array, isWhole: boolean) => string | null} Returns `null` unless the bytes are text in UTF-8. */
function textOf(start, isWhole) {
  try { return start.includes(0) ? null : new TextDecoder('utf-8', { fatal: true }).decode(start, { stream: !isWhole }); } catch { return null; }
}

/**
 * Reads the start of a file, or a whole image or video.
 * @type {(path: string, name: string, size: number, signal: AbortSignal) => Promise<Html>}
 */
export async function showFile(path, name, size, signal) {
  if (!size) return note('This file is empty.');
  const isWhole = size <= TEXT_BYTES_MAX;
  const head = await api.read(path, Math.min(size, TEXT_BYTES_MAX), isWhole, signal), start = new Uint8Array(await head.arrayBuffer());
  const magic = String.fromCharCode(...start.subarray(0, 12)), format = magic.match(IMAGE_START)?.[0];
  if (VIDEO_START.test(magic)) {
    if (size > VIDEO_BYTES_MAX) return note('This video is too large for a preview.');
    const file = isWhole ? head : await api.read(path, size, true, signal);
    signal.throwIfAborted();
    video = URL.createObjectURL(new Blob([file], { type: magic.includes('ftyp') ? 'video/mp4' : 'video/webm' }));
    return html`<div class="viewer"><video controls src="${video}" aria-label="${name}"></video></div>`;
  }
  if (format) {
    // A small PNG can expand to gigabytes. Its header has the width and the height.
    const header = new DataView(start.buffer), pixels = format.endsWith('PNG') && size >= 24 ? header.getUint32(16) * header.getUint32(20) : 0;
    if (size > IMAGE_BYTES_MAX || pixels > IMAGE_PIXELS_MAX) return note('This image is too large for a preview.');
    return showImage(isWhole ? head : await api.read(path, size, true, signal), name, signal);
  }
  const text = textOf(start, isWhole);
  if (text === null) return note('This type of file has no preview.');
  return html`<pre class="viewer" tabindex="0" role="region" aria-label="Text of ${name}"><code>${text}</code></pre>
    ${!isWhole && html`<p class="quiet">The preview ends after ${bytes(head.size)} of ${bytes(size)}.</p>`}`;
}
