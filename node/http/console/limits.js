/** The Limits view: the quotas and the kept history of the prefixes that concern the user. */
import { html } from './preact.js';
import { count, size, timestamp, visible } from './format.js';
import { useLoader } from './loader.js';
import { Table } from './table.js';
import { Command } from './widgets.js';

/** @typedef {{ prefix: string, counting: boolean, inherited: boolean, bytes?: number, max_bytes?: number, keys?: number, max_keys?: number, kept_bytes?: number, keep_history?: number, oldest_revision?: number, oldest_time_ms?: number }} Prefix */

/** The use of a quota from which `balsa status` reports it. */
const FILLING_PERCENT = 80;

/** The prefix of the rule that gives each top-level folder a quota. */
const EACH_FOLDER = '*/';

/** @param {Prefix} row @param {number | undefined} used @param {number | undefined} limit @param {(amount: number) => string} show */
function amount(row, used, limit, show) {
  if (used !== undefined) return limit === undefined ? show(used) : `${show(used)} of ${show(limit)}`;
  if (limit === undefined) return '–';
  return row.prefix === EACH_FOLDER ? `${show(limit)} each` : `at most ${show(limit)}`;
}

/** Returns the fraction of its fullest quota that a prefix uses. @param {Prefix} row */
const fullness = ({ bytes = 0, max_bytes = Infinity, keys = 0, max_keys = Infinity }) => Math.max(max_bytes ? bytes / max_bytes : 1, max_keys ? keys / max_keys : 1);

/** @param {Prefix} row */
function remark(row) {
  if (row.counting) return 'Still counting.';
  if (row.inherited) return `Quota from ${EACH_FOLDER}`;

  const isShared = row.prefix !== EACH_FOLDER && row.keys === undefined && (row.max_keys ?? row.max_bytes) !== undefined;
  return isShared ? 'You share this quota with keys that you may not read, so its use is hidden.' : '';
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

/** @type {import('./table.js').Column<Prefix>[]} */
const COLUMNS = [
  { name: 'Prefix', style: 'mono', value: row => row.prefix, cell: row => html`${visible(row.prefix)} <div class="soft">${remark(row)}</div>` },
  { name: 'Size', style: 'nums', value: row => row.bytes ?? 0, cell: row => html`${amount(row, row.bytes, row.max_bytes, size)} <${Fullness} used=${row.bytes} limit=${row.max_bytes} />` },
  { name: 'Keys', style: 'nums', value: row => row.keys ?? 0, cell: row => html`${amount(row, row.keys, row.max_keys, count)} <${Fullness} used=${row.keys} limit=${row.max_keys} />` },
  { name: 'Quota used', style: 'nums', value: fullness, cell: row => (row.keys === undefined ? '–' : `${Math.floor(100 * fullness(row))}%`) },
  { name: 'Kept history', style: 'nums', value: row => row.kept_bytes ?? 0, cell: row => amount(row, row.kept_bytes, row.keep_history, size) },
  { name: 'Readable from', cell: readableFrom },
];

export function Limits() {
  const { data } = useLoader(reader => reader.json('v1/prefixes'), { intervalMs: 5_000 });
  return html`<h1 class="spaced">Limits</h1>
    ${data?.prefixes.length === 0 && html`<p class="soft">None of your prefixes has a quota or keeps its history. An administrator can add a rule:</p>
      <${Command} run="balsa prefix put shop/ --max-bytes 100MiB --keep-history 10MiB" />`}
    ${data?.prefixes.length > 0 && html`<${Table} name="prefixes" columns=${COLUMNS} rows=${data.prefixes} id=${(/** @type {Prefix} */ row) => row.prefix} />`}`;
}
