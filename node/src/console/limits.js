/** The Limits view: the quotas and the kept history of the prefixes that the caller may read. */
import { html, useState } from './preact.js';
import { Command, Wrong, ask, count, size, timestamp, useTicking, visible } from './kit.js';

/** @typedef {{ prefix: string, counting: boolean, inherited: boolean, bytes?: number, max_bytes?: number, keys?: number, max_keys?: number, kept_bytes?: number, keep_history?: number, oldest_revision?: number, oldest_time_ms?: number }} Prefix */

/** The use of a quota from which `balsa status` reports it. */
const FILLING_PERCENT = 80;

/**
 * @param {number | undefined} used
 * @param {number | undefined} limit
 * @param {(amount: number) => string} show
 */
function amount(used, limit, show) {
  if (used === undefined) return limit === undefined ? '–' : `${show(limit)} each`;
  return limit === undefined ? show(used) : `${show(used)} of ${show(limit)}`;
}

/** Marks a quota that is full or nearly full. @param {{ used?: number, limit?: number }} props */
function Fullness({ used, limit }) {
  if (used === undefined || limit === undefined) return null;
  if (used >= limit) return html`<span class="tag bad">full</span>`;

  const percent = Math.floor(100 * used / limit);
  return percent >= FILLING_PERCENT && html`<span class="tag warn">${percent}% full</span>`;
}

/** @param {Prefix} prefix */
function readableFrom({ oldest_revision, oldest_time_ms }) {
  if (oldest_revision === undefined) return '–';
  return `revision ${count(oldest_revision)}${oldest_time_ms ? `, ${timestamp(oldest_time_ms)}` : ''}`;
}

export function Limits() {
  const [all, setAll] = useState(/** @type {Prefix[] | null} */ (null)), [why, setWhy] = useState('');
  useTicking(async () => {
    const answer = await ask('v1/prefixes');
    setAll(answer.status === 200 ? JSON.parse(answer.text).prefixes : null);
    setWhy(answer.status === 200 ? '' : answer.problem?.detail ?? 'The request failed.');
  }, 5_000, []);
  return html`<h1 class="spaced">Limits</h1><${Wrong} why=${why} />
    ${all && (all.length === 0
      ? html`<p class="soft">No prefix that you may read has a quota or keeps its history. An administrator can add a rule:</p><${Command} run="balsa prefix put shop/ --max-bytes 100MiB --keep-history 10MiB" />`
      : html`<table class="list"><thead><tr>${['Prefix', 'Size', 'Keys', 'Kept history', 'Readable from'].map(text => html`<th>${text}</th>`)}</tr></thead>
        <tbody>${all.map(one => html`<tr key=${one.prefix}><td class="mono">${visible(one.prefix)}
            ${one.inherited && html`<div class="soft">Quota from */</div>`}${one.counting && html`<div class="soft">Still counting.</div>`}</td>
          <td class="nums" data-label="Size">${amount(one.bytes, one.max_bytes, size)} <${Fullness} used=${one.bytes} limit=${one.max_bytes} /></td>
          <td class="nums" data-label="Keys">${amount(one.keys, one.max_keys, count)} <${Fullness} used=${one.keys} limit=${one.max_keys} /></td>
          <td class="nums" data-label="Kept history">${amount(one.kept_bytes, one.keep_history, size)}</td>
          <td data-label="Readable from">${readableFrom(one)}</td></tr>`)}</tbody></table>`)}`;
}
