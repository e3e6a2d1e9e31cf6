/** The Locks view: held locks and active leases. */
import { html, useState } from './preact.js';
import { Command, Wrong, ask, askPerson, count, isChangedByBrowsers, page, path, quoted, scopeNames, span, toast, useTicking, visible, write } from './kit.js';

/** @typedef {{ name: string, token: number, owner?: string, held_ms?: number, remaining_ms?: number, waiting: number }} Lock */
/** @typedef {{ lease: string, owner?: string, ttl_ms: number, remaining_ms: number }} Lease */

/** The maximum number of leases to show. */
const LEASES = 100;

/** @param {{ left: number, whole?: number }} props */
const Left = ({ left, whole }) => html`<span class="nums">${whole && html`<span class="left" aria-hidden="true"><i style=${{ width: Math.min(100, left / whole * 100) + '%' }}></i></span>`}${span(left)}${whole ? ` of ${span(whole)}` : ''}</span>`;

/** Shows a lease's keys on request. @param {{ lease: string }} props */
function LeaseKeys({ lease }) {
  const [shown, setShown] = useState(/** @type {any} */ (null));
  const read = async () => {
    const answer = await ask(`v1/leases/${lease}`).catch(() => null);
    if (answer?.status !== 200) return setShown(answer?.status === 404 ? 'The lease has ended, or belongs to another caller.' : 'The keys could not be read.');
    /** @type {{ keys?: string[], more?: boolean }} */
    const { keys = [], more } = JSON.parse(answer.text);
    const links = keys.map(key => html`<div class="mono"><a href=${`#/keys/${path(key)}`}>${visible(key)}</a></div>`);
    setShown(keys.length ? [links, more && 'and more'] : 'No keys that you may read.');
  };
  return html`<details onToggle=${(/** @type {any} */ event) => event.target.open && read()}><summary>Show keys</summary>${shown}</details>`;
}

/** Returns the URL of a lock. Browsers resolve . and .. between slashes, so such a name is sent as one segment. @param {string} name */
const lockTarget = name => `v1/locks/${isChangedByBrowsers(name) ? encodeURIComponent(name) : path(name)}`;

/** Requests the locks of a scope. @param {import('./kit.js').Scope} scope */
const askForLocks = ({ name, isKey }) => ask(isKey ? lockTarget(name) : `v1/locks${name && `?${new URLSearchParams({ prefix: name })}`}`);

/** Returns the held locks in a response, which is a list or the state of one lock. @param {string} json @returns {Lock[]} */
function heldLocks(json) {
  const { locks, name, holder, waiting } = JSON.parse(json);
  return locks ?? (holder ? [{ ...holder, name, waiting }] : []);
}

export function Locks() {
  const [seen, setSeen] = useState(/** @type {{ locks: Lock[], leases: Lease[], more: boolean } | null} */ (null)), [why, setWhy] = useState('');
  const { rights } = page;
  // `read` suffices to list a prefix, but a single lock can be inspected only with `lock`.
  const scopes = rights.scopes(['lock', 'read']).filter(scope => !scope.isKey || rights.has('lock', scope.name));
  useTicking(async () => {
    const lists = await Promise.all(scopes.map(askForLocks));
    const failed = lists.find(list => list.status !== 200);
    if (failed) return setWhy(failed.problem?.detail ?? `The node responded with status ${failed.status}.`);
    // A lease ID may need 64 bits, so it is parsed as a string.
    const held = JSON.parse((await ask('v1/leases', { quiet: true })).text.replaceAll(/"lease":(\d+)/g, '"lease":"$1"'));
    setWhy('');
    setSeen({ locks: lists.flatMap(list => heldLocks(list.text)), leases: held.leases ?? [], more: held.more ?? false });
  }, 2_000, []);
  const release = (/** @type {Lock} */ lock) => askPerson({
    title: `Release ${lock.name}?`, action: 'Release the lock', expect: '',
    text: `Its holder${lock.owner ? `, ${lock.owner},` : ''} is still renewing it and may still be working. ${lock.waiting ? `The next of ${lock.waiting} waiting clients gets the lock immediately. ` : ''}Writes that check the fencing token stay safe.`,
    onYes: async () => {
      try {
        if (lock.name === '.' || lock.name === '..') throw new Error('Browsers cannot send this name. Use balsa unlock for this lock.');
        const done = await write(`${lockTarget(lock.name)}?token=${lock.token}`, { method: 'DELETE' });
        if (done.status !== 200) return setWhy(done.problem?.detail ?? 'The request failed.');
        toast(JSON.parse(done.text).released ? 'Released.' : 'Nothing was released: the lock is no longer held with this token.');
      } catch (error) { setWhy(/** @type {Error} */ (error).message); }
    },
  });
  if (!seen) return html`<h1 class="vh">Locks</h1><${Wrong} why=${why} />`;
  const { locks, leases } = seen;
  const seesAll = scopes[0]?.name === '', example = rights.example('lock', 'nightly');
  const title = () => {
    if (scopes.length === 0) return 'You do not have permission to see any locks.';
    if (locks.length === 0) return `No lock of the HTTP API is held${seesAll ? '' : ' under your prefixes'}.`;
    return locks.length === 1 ? 'One lock is held.' : `${count(locks.length)} locks are held.`;
  };
  return html`<h1 class="spaced">${title()}</h1><${Wrong} why=${why} />
    <p class="soft">Locks taken through the etcd API are not listed here. They are keys named <code>NAME/LEASE_ID_IN_HEX</code>, which you can find in <a href="#/keys">Keys</a>.</p>
    ${!seesAll && scopes.length > 0 && html`<p class="soft">You can see the locks under ${visible(scopeNames(scopes))}, and your own leases.</p>`}
    ${locks.length === 0 ? example && html`<p class="soft">A lock ensures that only one process works at a time. To hold a lock while a command runs:</p><${Command} run=${`balsa lock ${quoted(example)} --wait 30s -- ./nightly.sh`} />`
      : html`<table class="list"><thead><tr>${['Lock', 'Held by', 'Waiting', 'Expires in'].map(text => html`<th>${text}</th>`)}<th><span class="vh">Action</span></th></tr></thead><tbody>${locks.map(lock => html`<tr key=${lock.name}><td class="mono">${visible(lock.name)}</td>
        <td data-label="Held by">${visible(lock.owner ?? 'unknown')}${lock.held_ms === undefined ? '' : `, for ${span(lock.held_ms)}`}</td><td class="nums" data-label="Waiting">${lock.waiting || 'none'}</td><td data-label="Expires in">${lock.remaining_ms === undefined ? '' : html`<${Left} left=${lock.remaining_ms} />`}</td>
        <td>${rights.has('lock', lock.name) && html`<button class="button danger" onClick=${() => release(lock)}>Release…</button>`}</td></tr>`)}</tbody></table>`}
    ${leases.length > 0 && html`<section class="section"><div class="row"><h2>Leases</h2><span class="soft">${count(leases.length)}${seen.more ? ' and more' : ''}; when a lease expires, its keys are deleted and its locks released</span></div>
      <table class="list"><thead><tr>${['Lease', 'Owner', 'Keys', 'Expires in'].map(text => html`<th>${text}</th>`)}</tr></thead><tbody>${leases.slice(0, LEASES).map(lease => html`<tr key=${lease.lease}><td class="nums">${lease.lease}</td>
        <td data-label="Owner">${visible(lease.owner ?? 'none')}</td><td><${LeaseKeys} lease=${lease.lease} /></td><td data-label="Expires in"><${Left} left=${lease.remaining_ms} whole=${lease.ttl_ms} /></td></tr>`)}</tbody></table></section>`}`;
}
