/** The Access view: every principal, with its kinds of credentials and its permissions. Users who are not administrators see their own. */
import { html, useState } from './preact.js';
import { count, visible } from './format.js';
import { useLoader } from './loader.js';
import { scopeNames, scopeOf } from './rights.js';
import { session } from './session.js';
import { LOADED_ROWS, Table } from './table.js';

/** @typedef {{ name: string, credentials: string[], roles: string[], admin: boolean, allow: { prefix: string, can: string[] }[], leases: number, shared: boolean }} Principal */

/** @param {import('./rights.js').Rule} rule */
const covered = rule => scopeNames([scopeOf(rule)]) || 'all keys';
/** @param {Principal} principal */
const permissions = ({ admin, allow }) => admin ? ['everything'] : allow.length ? allow.map(rule => `${rule.can.join(', ')} ${covered(rule)}`) : ['nothing'];
/** @param {Principal} principal */
const credentials = principal => principal.credentials.map(kind => kind === 'nothing' ? 'none needed' : kind.replace('_', ' ')).join(', ') || 'none';

export function Access() {
  const { rights } = session;
  if (rights.isAdmin) return html`<${Principals} />`;

  const roles = rights.roles.filter(role => role !== 'anonymous');
  return html`<h1 class="spaced">Your access</h1>
    <p class="soft">Your roles: ${visible(roles.join(', ') || 'none')}. Only administrators can see who else has access.</p>
    ${rights.rules.length > 0 && html`<table class="list"><thead><tr><th>Keys and locks</th><th>May</th></tr></thead>
      <tbody>${rights.rules.map(rule => html`<tr><td class="mono">${visible(covered(rule))}</td><td data-label="May">${rule.can.join(', ')}</td></tr>`)}</tbody></table>`}`;
}

/** @type {import('./table.js').Column<Principal>[]} */
const COLUMNS = [
  { name: 'Name', style: 'mono', value: row => row.name },
  { name: 'Credentials', value: credentials, cell: row => html`${credentials(row)}${row.shared && html`<div class="old">An etcd user and tokens share this name, its roles and its leases.</div>`}` },
  { name: 'Roles', value: row => row.roles.filter(role => role !== 'anonymous').join(', ') || 'none' },
  { name: 'Leases', style: 'nums', value: row => row.leases, cell: row => count(row.leases) },
  { name: 'May', style: 'mono', value: row => permissions(row).join(' '), cell: row => permissions(row).map(text => html`<div>${visible(text)}</div>`) },
];

function Principals() {
  const [wanted, setWanted] = useState(LOADED_ROWS);
  /** @type {{ data: import('./loader.js').Listing<Principal> | undefined }} */
  const { data } = useLoader(reader => reader.list('v1/principals', 'principals', 'name', wanted), { intervalMs: 5_000, triggers: [wanted] });

  const anybody = data?.items.find(principal => principal.credentials.includes('nothing'));
  return html`<h1 class="spaced">Access</h1>
    ${anybody && (anybody.allow.length
      ? html`<p class="old">Anybody who can connect, without any credentials, has the permissions of the role anonymous: ${visible(permissions(anybody).join('; '))}.</p>`
      : html`<p class="soft">Callers without credentials have no permissions.</p>`)}
    ${data && html`<${Table} name="principals" columns=${COLUMNS} rows=${data.items} id=${(/** @type {Principal} */ row) => row.name} onMore=${data.more && (() => setWanted(2 * wanted))} />`}`;
}
