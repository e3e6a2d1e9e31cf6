/** The Limits view: the quotas and the kept history of the prefixes that the caller may read. */
import { html, useState } from './preact.js';
import { Command, Wrong, ask, count, size, useTicking, visible } from './kit.js';

/** @typedef {{ prefix: string, counting: boolean, bytes?: number, max_bytes?: number, keys?: number, max_keys?: number, kept_bytes?: number, keep_history?: number, oldest_time_ms?: number }} Prefix */

/**
 * @param {number | undefined} used
 * @param {number | undefined} limit
 * @param {(amount: number) => string} show
 */
function amount(used, limit, show) {
  if (used === undefined) return limit === undefined ? '–' : `${show(limit)} each`;
  return limit === undefined ? show(used) : `${show(used)} of ${show(limit)}`;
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
        <tbody>${all.map(one => html`<tr key=${one.prefix}><td class="mono">${visible(one.prefix)}${one.counting && html`<div class="soft">Still counting.</div>`}</td>
          <td class="nums" data-label="Size">${amount(one.bytes, one.max_bytes, size)}</td><td class="nums" data-label="Keys">${amount(one.keys, one.max_keys, count)}</td>
          <td class="nums" data-label="Kept history">${amount(one.kept_bytes, one.keep_history, size)}</td>
          <td data-label="Readable from">${one.oldest_time_ms ? new Date(one.oldest_time_ms).toLocaleString('en-GB') : '–'}</td></tr>`)}</tbody></table>`)}`;
}
