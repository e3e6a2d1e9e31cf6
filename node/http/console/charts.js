/** The charts of the Cluster view, and the samples behind them. */
import { html, useRef, useState } from './preact.js';
import { withQuery } from './api.js';
import { clock, span } from './format.js';

/** @typedef {{ at_ms: number[], events: { at_ms: number, text: string }[] } & Record<string, any[]>} Samples */

/** The number of one-second samples to keep, which matches the nodes' retention. */
const SAMPLES = 900, SAMPLE_MS = 1_000;
const SERIES = ['puts', 'gets', 'put_ms', 'slow_put_ms', 'slow_sync_ms'];

/**
 * Reads the samples that follow `previous`, and returns all. A second without a sample gets null, so that no line crosses an outage.
 * @param {import('./loader.js').Reader} reader @param {Samples} [previous] @returns {Promise<Samples>}
 */
export async function readSamples(reader, previous) {
  const news = await reader.json(withQuery('v1/samples', { after: previous?.at_ms.at(-1) }));
  const times = [...previous?.at_ms ?? []];
  const series = SERIES.map(name => [...previous?.[name] ?? []]);

  for (const [index, time] of news.at_ms.entries()) {
    const missing = Math.min(SAMPLES, Math.floor((time - (times.at(-1) ?? time)) / SAMPLE_MS) - 1);
    for (let ago = missing; ago > 0; ago--) {
      times.push(time - ago * SAMPLE_MS);
      for (const values of series) values.push(null);
    }

    times.push(time);
    for (const [position, name] of SERIES.entries()) series[position].push(news[name][index]);
  }

  const newest = Object.fromEntries(SERIES.map((name, position) => [name, series[position].slice(-SAMPLES)]));
  return { ...newest, at_ms: times.slice(-SAMPLES), events: news.events };
}

/** @typedef {{ name: string, paint: string, values: (number | null)[] }} Line */

/** @param {{ title: string, unit: string, digits: number, lines: Line[], times: number[], at: number | null, onAt: (at: number | null) => void, isOld: boolean }} props */
function Chart({ title, unit, digits, lines, times, at, onAt, isOld }) {
  const plot = useRef(null);
  const last = times.length - 1, range = Math.max(last, 60), ago = span(range * 1_000);
  const most = Math.max(...lines.flatMap(line => line.values.map(value => value ?? 0)), 0) * 1.12 || 1;
  const label = (/** @type {number | null | undefined} */ value) => value == null ? '–' : value.toLocaleString('en', { minimumFractionDigits: digits, maximumFractionDigits: digits }) + unit;
  const draw = (/** @type {(number | null)[]} */ values) => values.map((value, x) => value == null ? '' : `${x && values[x - 1] != null ? 'L' : 'M'}${range - last + x} ${(100 - value / most * 100).toFixed(1)}${values[x - 1] == null ? 'h0' : ''}`).join('');
  const move = (/** @type {number} */ to) => onAt(Math.max(0, Math.min(last, to)));
  const pointed = (/** @type {PointerEvent} */ event) => move(Math.round(event.offsetX / /** @type {any} */ (plot.current).clientWidth * range) - (range - last));
  const typed = (/** @type {KeyboardEvent} */ event) => {
    const step = /** @type {Record<string, number>} */ ({ ArrowLeft: -1, ArrowRight: 1 })[event.key];
    if (step) { move((at ?? last) + step * (event.shiftKey ? 30 : 1)); event.preventDefault(); }
  };
  return html`<figure class="chart"><h3>${title}</h3>
    <div class="now">${lines.map(line => html`<span><i style=${{ background: line.paint }}></i><b>${label(line.values[at ?? last])}</b> ${line.name}</span>`)}</div>
    <div class="plot" ref=${plot} tabindex="0" role="img" onPointerMove=${pointed} onPointerLeave=${() => onAt(null)} onBlur=${() => onAt(null)} onKeyDown=${typed}
      aria-label=${`${title}, the last ${ago}. ${lines.map(line => `${line.name}: ${label(line.values[at ?? last])}`).join(', ')}. Use the arrow keys to read older values.`}>
      <span class="top-mark">${label(most)}</span>
      <svg viewBox=${`0 0 ${range} 100`} preserveAspectRatio="none">${lines.map(line => html`<path stroke=${line.paint} d=${draw(line.values)} />`)}</svg>
      ${at !== null && html`<div class="hair" style=${{ left: (range - last + at) / range * 100 + '%' }}></div>`}
    </div>
    <div class="when" aria-hidden="true"><span>${at === null ? `${ago} ${isOld ? 'earlier' : 'ago'}` : clock(times[at])}</span><span>${isOld ? clock(times[last]) : 'now'}</span></div></figure>`;
}

/** @param {{ samples: Samples, isOld: boolean }} props */
export function Charts({ samples, isOld }) {
  const [at, setAt] = useState(/** @type {number | null} */ (null));
  const line = (/** @type {string} */ name, /** @type {string} */ series, /** @type {string} */ paint) => ({ name, values: samples[series], paint: `var(--${paint})` });
  const shared = { times: samples.at_ms, at, onAt: setAt, isOld };
  return html`<div class="charts">
    <${Chart} ...${shared} title="Requests per second at this node" unit="" digits=${0} lines=${[line('writes', 'puts', 'oak'), line('reads', 'gets', 'deep')]} />
    <${Chart} ...${shared} title="Write latency" unit=" ms" digits=${1} lines=${[line('median', 'put_ms', 'deep'), line('p99', 'slow_put_ms', 'oak')]} />
    <${Chart} ...${shared} title="Log sync latency" unit=" ms" digits=${1} lines=${[line('p99', 'slow_sync_ms', 'deep')]} /></div>`;
}
