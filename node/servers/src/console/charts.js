// Small charts of the last hour.
import { bytes, clock, number } from './format.js';
import { html } from './html.js';

const WIDTH = 300, HEIGHT = 48;
/** Space above the highest value and below zero, for the width of the line. */
const MARGIN = 2;

/**
 * Draws one figure from zero to its highest value. Unknown values leave a gap.
 * @type {(samples: Sample[], key: Exclude<keyof Sample, 'time'>, title: string, format: (n: number) => string) => Html}
 */
function chart(samples, key, title, format) {
  const values = samples.map((sample) => sample[key]), known = values.filter((value) => value !== null), highest = Math.max(...known, 0);
  const times = samples.map(({ time }) => Date.parse(time)), start = times[0], end = times[times.length - 1], last = values[values.length - 1];
  /** @type {number[][][]} */
  const runs = [];
  values.forEach((value, i) => {
    if (value === null) return;
    if (i === 0 || values[i - 1] === null) runs.push([]);
    const x = WIDTH * (times[i] - start) / (end - start || 1), y = HEIGHT - MARGIN - (HEIGHT - 2 * MARGIN) * value / (highest || 1);
    runs[runs.length - 1].push([x, y].map((n) => Math.round(n * 10) / 10));
  });
  const now = last === null ? 'Unknown' : format(last);
  const range = known.length ? `between ${format(Math.min(...known))} and ${format(highest)}` : 'unknown';
  return html`<figure><figcaption><span class="quiet">${title}</span> <b>${now}</b>${highest > (last ?? 0) && html` <small>highest ${format(highest)}</small>`}</figcaption>
    <svg role="img" aria-label="${title} from ${clock(start)} to ${clock(end)}: ${range}" viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none">${runs.map((run) => html`
      <path class="area" d="M${run[0][0]},${HEIGHT} L${run.join(' ')} V${HEIGHT} Z"></path><path class="line" d="M${run[0].join()} L${run.join(' ')}"></path>`)}</svg>
    <div class="axis" aria-hidden="true"><span>${clock(start)}</span><span>${clock(end)}</span></div></figure>`;
}

/**
 * Returns nothing until the peer has two samples.
 * @param {Sample[]} samples
 */
export const charts = (samples) => samples.length > 1 && html`<section><h2>Last hour</h2><div class="charts">
  ${chart(samples, 'stored_bytes', 'Stored', bytes)}${chart(samples, 'waiting', 'Pins waiting', number)}${chart(samples, 'to_repair', 'Pins to repair', number)}</div></section>`;
