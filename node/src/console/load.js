/** The Load view: the callers and prefixes that cause the most traffic. */
import { html, useState } from './preact.js';
import { Command, Wrong, ask, page, size, useTicking, visible } from './kit.js';

/** @typedef {{ caller: string, address?: string, prefix: string, per_second: Record<string, number> }} Traffic */
/** @typedef {Record<string, (row: Traffic) => string>} Columns */

const ROWS = 20;
/** @param {Traffic} row */
const caller = row => row.caller + (row.address ? ` at ${row.address}` : '');
/** @param {Traffic} row */
const prefix = row => row.prefix || '(none)';
/** @type {Columns} */
const RATES = {
  'Requests/s': row => row.per_second.requests.toFixed(1),
  'Writes/s': row => row.per_second.writes.toFixed(1),
  'In/s': row => size(Math.round(row.per_second.received_bytes)),
  'Out/s': row => size(Math.round(row.per_second.sent_bytes)),
};

/** @param {{ title: string, rows: Traffic[], columns: Columns }} props */
const Ranking = ({ title, rows, columns }) => html`<section class="section"><h2>${title}</h2>
  <table class="list"><thead><tr>${Object.keys(columns).map(name => html`<th>${name}</th>`)}</tr></thead>
    <tbody>${rows.slice(0, ROWS).map(row => html`<tr>${Object.entries(columns).map(([name, cell]) => html`<td class=${name in RATES ? 'nums' : 'mono'} data-label=${name}>${visible(cell(row))}</td>`)}</tr>`)}</tbody></table></section>`;

export function Load() {
  if (page.rights.isAdmin) return html`<${Rankings} />`;

  return html`<h1 class="spaced">Load</h1>
    <p class="soft">Only administrators can see the load, because it names the callers and prefixes of all teams. To see how much space your keys take:</p><${Command} run="balsa du" />`;
}

function Rankings() {
  const [top, setTop] = useState(/** @type {{ callers: Traffic[], prefixes: Traffic[], missing: string[] } | null} */ (null)), [why, setWhy] = useState('');
  useTicking(async () => {
    const answer = await ask('v1/top');
    const found = answer.status === 200 ? JSON.parse(answer.text) : null;
    setTop(found);
    setWhy(found?.missing.join('; ') ?? answer.problem?.detail ?? 'The request failed.');
  }, 3_000, []);
  return html`<h1 class="spaced">Load</h1><${Wrong} why=${why} />
    ${top && html`<p class="soft">Averages of the last 15 to 30 seconds, over all members and both APIs. To see which prefixes fill the disk:</p><${Command} run="balsa du" />
      <${Ranking} title="Callers" rows=${top.callers} columns=${{ Caller: caller, ...RATES, 'Mostly on': prefix }} />
      <${Ranking} title="Prefixes" rows=${top.prefixes} columns=${{ Prefix: prefix, ...RATES, 'Mostly by': caller }} />`}`;
}
