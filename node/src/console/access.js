/** The Access view: every principal, with its kinds of credentials and its permissions. Users who are not administrators see their own. */
import { html, useState } from './preact.js';
import { Command, Wrong, ask, count, scopeNames, scopeOf, usePage, useTicking, visible } from './kit.js';

/** @typedef {{ name: string, credentials: string[], roles: string[], admin: boolean, allow: { prefix: string, can: string[] }[], leases: number, shared: boolean }} Principal */

/** @param {import('./kit.js').Rule} rule */
const covered = rule => scopeNames([scopeOf(rule)]) || 'all keys';
/** @param {Principal} principal */
const permissions = ({ admin, allow }) => admin ? ['everything'] : allow.length ? allow.map(rule => `${rule.can.join(', ')} ${covered(rule)}`) : ['nothing'];
/** @param {Principal} principal */
const credentials = principal => principal.credentials.map(kind => kind === 'nothing' ? 'none needed' : kind.replace('_', ' ')).join(', ') || 'none';

export function Access() {
  const { rights } = usePage();
  if (rights.isAdmin) return html`<${Principals} />`;

  const roles = rights.roles.filter(role => role !== 'anonymous');
  return html`<h1 class="spaced">Your access</h1>
    <p class="soft">Your roles: ${visible(roles.join(', ') || 'none')}. Only administrators can see who else has access.</p>
    ${rights.rules.length > 0 && html`<table class="list"><thead><tr><th>Keys and locks</th><th>May</th></tr></thead>
      <tbody>${rights.rules.map(rule => html`<tr><td class="mono">${visible(covered(rule))}</td><td data-label="May">${rule.can.join(', ')}</td></tr>`)}</tbody></table>`}`;
}

function Principals() {
  const [page, setPage] = useState(/** @type {{ principals: Principal[], more: boolean } | null} */ (null)), [why, setWhy] = useState('');
  useTicking(async () => {
    const answer = await ask('v1/principals');
    setPage(answer.status === 200 ? JSON.parse(answer.text) : null);
    setWhy(answer.status === 200 ? '' : answer.problem?.detail ?? 'The request failed.');
  }, 5_000, []);
  const anybody = page?.principals.find(principal => principal.credentials.includes('nothing'));
  return html`<h1 class="spaced">Access</h1><${Wrong} why=${why} />
    ${anybody && (anybody.allow.length
      ? html`<p class="old">Anybody who can connect, without any credentials, has the permissions of the role anonymous: ${visible(permissions(anybody).join('; '))}.</p>`
      : html`<p class="soft">Callers without credentials have no permissions.</p>`)}
    ${page && html`<table class="list"><thead><tr>${['Name', 'Credentials', 'Roles', 'Leases', 'May'].map(text => html`<th>${text}</th>`)}</tr></thead>
      <tbody>${page.principals.map(one => html`<tr key=${one.name}><td class="mono">${visible(one.name)}</td>
        <td data-label="Credentials">${credentials(one)}${one.shared && html`<div class="old">An etcd user and tokens share this name, its roles and its leases.</div>`}</td>
        <td data-label="Roles">${visible(one.roles.filter(role => role !== 'anonymous').join(', ') || 'none')}</td><td class="nums" data-label="Leases">${count(one.leases)}</td>
        <td class="mono" data-label="May">${permissions(one).map(text => html`<div>${visible(text)}</div>`)}</td></tr>`)}</tbody></table>`}
    ${page?.more && html`<p class="soft">There are more. To list them all:</p><${Command} run="balsa principals" />`}`;
}
