/** The Load view: the callers and prefixes that cause the most traffic. */
import { html } from './preact.js';
import { prose, size } from './format.js';
import { useLoader } from './loader.js';
import { session } from './session.js';
import { Table } from './table.js';
import { Command } from './widgets.js';

/** @typedef {{ caller: string, address?: string, prefix: string, per_second: Record<string, number> }} Traffic */
/** @typedef {import('./table.js').Column<Traffic>} Column */

/** @param {Traffic} row */
const caller = row => row.caller + (row.address ? ` at ${row.address}` : '');
/** @param {Traffic} row */
const prefix = row => row.prefix || '(none)';

/** @param {string} name @param {(row: Traffic) => string} value @returns {Column} */
const text = (name, value) => ({ name, value, style: 'mono' });
/** @param {string} name @param {string} field @param {(rate: number) => string} show @returns {Column} */
const rate = (name, field, show) => ({ name, value: row => row.per_second[field], cell: row => show(row.per_second[field]), style: 'nums' });

const RATES = [
  rate('Requests/s', 'requests', value => value.toFixed(1)),
  rate('Writes/s', 'writes', value => value.toFixed(1)),
  rate('In/s', 'received_bytes', value => size(Math.round(value))),
  rate('Out/s', 'sent_bytes', value => size(Math.round(value))),
];

export function Load() {
  if (session.rights.isAdmin) return html`<${Rankings} />`;

  return html`<h1 class="spaced">Load</h1>
    <p class="soft">Only administrators can see the load, because it names the callers and prefixes of all teams. To see how much space your keys take:</p><${Command} run="balsa du" />`;
}

function Rankings() {
  /** @type {{ data: { callers: Traffic[], prefixes: Traffic[], missing: string[] } | undefined }} */
  const { data } = useLoader(reader => reader.json('v1/top'), { intervalMs: 3_000 });
  return html`<h1 class="spaced">Load</h1>
    ${data?.missing.map(reason => html`<p class="old">These figures are incomplete: ${prose(reason)}</p>`)}
    ${data && html`<p class="soft">Averages of the last 15 to 30 seconds, over all members and both APIs. To see which prefixes fill the disk:</p><${Command} run="balsa du" />
      <section class="section"><h2>Busiest callers</h2>
        <${Table} name="callers" rows=${data.callers} id=${caller} columns=${[text('Caller', caller), ...RATES, text('Mostly on', prefix)]} /></section>
      <section class="section"><h2>Busiest prefixes</h2>
        <${Table} name="prefixes" rows=${data.prefixes} id=${prefix} columns=${[text('Prefix', prefix), ...RATES, text('Mostly by', caller)]} /></section>`}`;
}
