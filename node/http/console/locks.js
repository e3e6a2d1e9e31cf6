/** The Locks view: held locks with their queues, and active leases. */
import { html, useState } from './preact.js';
import { perform } from './actions.js';
import { isDots, namePath, withQuery } from './api.js';
import { ask } from './dialog.js';
import { count, path, quoted, span, visible } from './format.js';
import { useLoader } from './loader.js';
import { scopeNames } from './rights.js';
import { session } from './session.js';
import { LOADED_ROWS, Table } from './table.js';
import { Command } from './widgets.js';

/** @typedef {{ owner?: string, principal?: string }} Requester */
/** @typedef {Requester & { name: string, token: number, held_ms?: number, remaining_ms?: number, waiting: number, waiters?: Requester[] }} Lock */
/** @typedef {{ lease: string, owner?: string, ttl_ms: number, remaining_ms: number }} Lease */
/** @typedef {import('./loader.js').Reader} Reader */

const INTERVAL_MS = 2_000;

export function Locks() {
  const { rights } = session;
  const [wanted, setWanted] = useState(LOADED_ROWS);
  // `read` suffices to list a prefix, but a single lock can be inspected only with `lock`.
  const scopes = rights.scopes(['lock', 'read']).filter(scope => !scope.isKey || rights.has('lock', scope.name));

  const { data, isOld } = useLoader(async reader => {
    const lists = await Promise.all(scopes.map(scope => readLocks(reader, scope, wanted)));
    const locks = { items: lists.flatMap(list => list.items), more: lists.some(list => list.more) };
    // A visitor may see locks, but owns no leases.
    const leases = await reader.list('v1/leases', 'leases', 'lease', wanted).catch(error => {
      if (![401, 403].includes(error.status)) throw error;
      return { items: [], more: false };
    });
    return { locks, leases };
  }, { intervalMs: INTERVAL_MS, triggers: [wanted] });
  if (!data) return html`<h1 class="vh">Locks</h1>`;

  const { locks, leases } = data;
  const loadMore = () => setWanted(2 * wanted);
  const seesAll = scopes[0]?.name === '', example = rights.example('lock', 'nightly');
  const title = () => {
    const [is, are] = isOld ? ['was', 'were'] : ['is', 'are'];
    if (scopes.length === 0) return 'You do not have permission to see any locks.';
    if (locks.items.length === 0) return `No lock of the HTTP API ${is} held${seesAll ? '' : ' under your prefixes'}.`;
    return locks.items.length === 1 ? `One lock ${is} held.` : `${total(locks)} locks ${are} held.`;
  };
  return html`<h1 class="spaced">${title()}</h1>
    <p class="soft">Locks taken through the etcd API are not listed here. They are keys named <code>NAME/LEASE_ID_IN_HEX</code>, which you can find in <a href="#/keys">Keys</a>.</p>
    ${!seesAll && scopes.length > 0 && html`<p class="soft">You can see the locks under ${visible(scopeNames(scopes))}, and your own leases.</p>`}
    ${locks.items.length === 0
      ? example && html`<p class="soft">A lock ensures that only one process works at a time. To hold a lock while a command runs:</p><${Command} run=${`balsa lock ${quoted(example)} --wait 30s -- ./nightly.sh`} />`
      : html`<${Table} name="locks" columns=${lockColumns(isOld)} rows=${locks.items} id=${(/** @type {Lock} */ lock) => lock.name} onMore=${locks.more && loadMore} />`}
    ${leases.items.length > 0 && html`<section class="section"><div class="row"><h2>Leases</h2><span class="soft">${total(leases)}; when a lease expires, its keys are deleted and its locks released</span></div>
      <${Table} name="leases" columns=${leaseColumns(isOld)} rows=${leases.items} id=${(/** @type {Lease} */ lease) => lease.lease} onMore=${leases.more && loadMore} /></section>`}`;
}

/** @param {import('./loader.js').Listing<unknown>} listing */
const total = ({ items, more }) => (more ? 'More than ' : '') + count(items.length);

/** @param {string} name */
function lockTarget(name) {
  if (isDots(name)) throw new Error('Browsers cannot send this name. Use `balsa locks` or `balsa unlock` for this lock.');
  return `v1/locks/${namePath(name)}`;
}

/** @param {Reader} reader @param {import('./rights.js').Scope} scope @param {number} wanted @returns {Promise<import('./loader.js').Listing<Lock>>} */
async function readLocks(reader, { name, isKey }, wanted) {
  if (!isKey) return reader.list(withQuery('v1/locks', { prefix: name }), 'locks', 'name', wanted);

  const { holder, ...queue } = await reader.json(lockTarget(name));
  return { items: holder ? [{ ...holder, ...queue }] : [], more: false };
}

/** Names a holder or a waiter by its own label and by its principal. @param {Requester} requester */
const describe = ({ owner = 'unknown', principal }) => (principal && principal !== owner ? `${owner} (${principal})` : owner);

/** @param {boolean} isOld @returns {import('./table.js').Column<Lock>[]} */
const lockColumns = isOld => [
  { name: 'Lock', style: 'mono', value: lock => lock.name },
  { name: 'Held by', value: describe },
  { name: 'Held for', style: 'nums', value: lock => lock.held_ms ?? 0, cell: lock => (lock.held_ms === undefined || isOld ? 'unknown' : span(lock.held_ms)) },
  { name: 'Waiting', value: lock => lock.waiting, cell: lock => html`<${Waiting} lock=${lock} />` },
  { name: 'Expires in', style: 'nums', value: lock => -(lock.remaining_ms ?? 0), cell: lock => (lock.remaining_ms === undefined || isOld ? 'unknown' : span(lock.remaining_ms)) },
  { name: '', cell: lock => session.rights.has('lock', lock.name) && html`<button class="button danger" onClick=${() => release(lock)}>Release…</button>` },
];

/** @param {boolean} isOld @returns {import('./table.js').Column<Lease>[]} */
const leaseColumns = isOld => [
  { name: 'Lease', style: 'nums', value: lease => lease.lease },
  { name: 'Owner', value: lease => lease.owner ?? 'none' },
  { name: 'Keys', cell: ({ lease }) => html`<${OnRequest} summary="Show keys"><${LeaseKeys} lease=${lease} /><//>` },
  { name: 'Expires in', style: 'nums', value: lease => -lease.remaining_ms, cell: lease => (isOld ? 'unknown' : timeLeft(lease)) },
];

/** @param {Lease} lease */
const timeLeft = ({ remaining_ms, ttl_ms }) => html`<span class="left" aria-hidden="true"><i style=${{ width: `${Math.min(100, 100 * remaining_ms / ttl_ms)}%` }}></i></span>${span(remaining_ms)} of ${span(ttl_ms)}`;

/** Renders its children, which load data, only while it is expanded. @param {{ summary: string, children?: any }} props */
function OnRequest({ summary, children }) {
  const [isOpen, setOpen] = useState(false);
  return html`<details onToggle=${(/** @type {any} */ event) => setOpen(event.target.open)}><summary>${summary}</summary>${isOpen && children}</details>`;
}

/** Shows a short queue, and offers a long one. Without the `lock` permission, only its length is known. @param {{ lock: Lock }} props */
function Waiting({ lock: { name, waiting, waiters } }) {
  if (!waiters) return waiting ? count(waiting) : 'none';
  if (waiters.length === waiting) return html`<${Queue} waiters=${waiters} />`;

  return html`<${OnRequest} summary=${`${count(waiting)} waiting`}><${LongQueue} name=${name} /><//>`;
}

/** @param {{ waiters: Requester[] }} props */
const Queue = ({ waiters }) => html`<ol class="queue">${waiters.map(waiter => html`<li>${visible(describe(waiter))}</li>`)}</ol>`;

/** @param {{ name: string }} props */
function LongQueue({ name }) {
  const { data } = useLoader(reader => reader.json(lockTarget(name)), { intervalMs: INTERVAL_MS });
  const { waiters = [], waiting = 0 } = data ?? {};
  return html`<${Queue} waiters=${waiters} />${waiting > waiters.length && `and ${count(waiting - waiters.length)} more`}`;
}

/** @param {{ lease: string }} props */
function LeaseKeys({ lease }) {
  const { data } = useLoader(reader => readLease(reader, lease), { intervalMs: INTERVAL_MS });
  if (data === undefined) return null;
  if (data === null) return 'The lease has ended.';

  const { keys = [], more } = data;
  const links = keys.map(key => html`<div class="mono"><a href=${`#/keys/${path(key)}`}>${visible(key)}</a></div>`);
  return [keys.length ? links : 'No keys that you may read.', more && 'The lease has more keys, which are not listed.'];
}

/** Reads a lease. Returns null if it has ended, or belongs to another principal. @param {Reader} reader @param {string} lease @returns {Promise<(Lease & { keys?: string[], more?: boolean }) | null>} */
export const readLease = (reader, lease) => reader.json(`v1/leases/${lease}`).catch(error => {
  if (error.status !== 404) throw error;
  return null;
});

/** Releases a lock if it still has the holder that the user saw. @param {Lock} lock */
const release = lock => ask({
  title: `Release ${lock.name}?`,
  text: `Its holder, ${describe(lock)}, may still be working. ${lock.waiting ? 'The first waiting client gets the lock immediately. ' : ''}Writes that check the fencing token stay safe.`,
  action: 'Release the lock',
  isDestructive: true,
  onConfirm: () => perform(`Releasing ${lock.name}`, async action => {
    const { released } = JSON.parse(await action.write({ target: withQuery(lockTarget(lock.name), { token: lock.token }), method: 'DELETE' }));
    if (!released) throw new Error('Nothing was released, because that holder no longer has the lock.');
    return { title: 'Released.' };
  }),
});
