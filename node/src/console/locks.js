/** The Locks view: held locks and active leases. */
import { html, useState } from './preact.js';
import { Command, Wrong, ask, askPerson, count, isChangedByBrowsers, path, permittedPrefixes, span, toast, useTicking, visible, write } from './kit.js';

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

export function Locks() {
  const [seen, setSeen] = useState(/** @type {{ locks: Lock[], leases: Lease[], more: boolean, under: string } | null} */ (null)), [why, setWhy] = useState('');
  useTicking(async () => {
    const prefixes = await permittedPrefixes(['lock', 'read']);
    const lists = await Promise.all((prefixes.length ? prefixes : ['']).map(prefix => ask(prefix ? `v1/locks?${new URLSearchParams({ prefix })}` : 'v1/locks')));
    const failed = lists.find(list => list.status !== 200);
    if (failed) return setWhy(failed.problem?.detail ?? `The node responded with status ${failed.status}.`);
    // A lease ID may need 64 bits, so it is parsed as a string.
    const held = JSON.parse((await ask('v1/leases', { quiet: true })).text.replaceAll(/"lease":(\d+)/g, '"lease":"$1"'));
    setWhy('');
    setSeen({ locks: lists.flatMap(list => JSON.parse(list.text).locks), leases: held.leases ?? [], more: held.more ?? false, under: prefixes.join(', ') });
  }, 2_000, []);
  const release = (/** @type {Lock} */ lock) => askPerson({
    title: `Release ${lock.name}?`, action: 'Release the lock', expect: '',
    text: `Its holder${lock.owner ? `, ${lock.owner},` : ''} is still renewing it and may still be working. ${lock.waiting ? `The next of ${lock.waiting} waiting clients gets the lock immediately. ` : ''}Writes that check the fencing token stay safe.`,
    onYes: async () => {
      try {
        if (lock.name === '.' || lock.name === '..') throw new Error('Browsers cannot send this name. Use balsa unlock for this lock.');
        // Browsers resolve . and .. between slashes, so such a name is sent as one segment.
        const name = isChangedByBrowsers(lock.name) ? encodeURIComponent(lock.name) : path(lock.name);
        const done = await write(`v1/locks/${name}?token=${lock.token}`, { method: 'DELETE' });
        if (done.status !== 200) return setWhy(done.problem?.detail ?? 'The request failed.');
        toast(JSON.parse(done.text).released ? 'Released.' : 'Nothing was released: the lock is no longer held with this token.');
      } catch (error) { setWhy(/** @type {Error} */ (error).message); }
    },
  });
  if (!seen) return html`<h1 class="vh">Locks</h1><${Wrong} why=${why} />`;
  const { locks, leases } = seen;
  return html`<h1 class="spaced">${locks.length === 0 ? 'No lock is held.' : locks.length === 1 ? 'One lock is held.' : `${count(locks.length)} locks are held.`}</h1><${Wrong} why=${why} />
    ${seen.under && html`<p class="soft">You can see the locks under ${visible(seen.under)}, and your own leases.</p>`}
    ${locks.length === 0 ? html`<p class="soft">A lock ensures that only one process works at a time. To hold a lock while a command runs:</p><${Command} run="balsa lock nightly --wait 30s -- ./nightly.sh" />`
      : html`<table class="list"><thead><tr>${['Lock', 'Held by', 'Waiting', 'Expires in'].map(text => html`<th>${text}</th>`)}<th><span class="vh">Action</span></th></tr></thead><tbody>${locks.map(lock => html`<tr key=${lock.name}><td class="mono">${visible(lock.name)}</td>
        <td data-label="Held by">${visible(lock.owner ?? 'unknown')}${lock.held_ms === undefined ? '' : `, for ${span(lock.held_ms)}`}</td><td class="nums" data-label="Waiting">${lock.waiting || 'none'}</td><td data-label="Expires in">${lock.remaining_ms === undefined ? '' : html`<${Left} left=${lock.remaining_ms} />`}</td>
        <td><button class="button danger" onClick=${() => release(lock)}>Release…</button></td></tr>`)}</tbody></table>`}
    ${leases.length > 0 && html`<section class="section"><div class="row"><h2>Leases</h2><span class="soft">${count(leases.length)}${seen.more ? ' and more' : ''}; when a lease expires, its keys are deleted and its locks released</span></div>
      <table class="list"><thead><tr>${['Lease', 'Owner', 'Keys', 'Expires in'].map(text => html`<th>${text}</th>`)}</tr></thead><tbody>${leases.slice(0, LEASES).map(lease => html`<tr key=${lease.lease}><td class="nums">${lease.lease}</td>
        <td data-label="Owner">${visible(lease.owner ?? 'none')}</td><td><${LeaseKeys} lease=${lease.lease} /></td><td data-label="Expires in"><${Left} left=${lease.remaining_ms} whole=${lease.ttl_ms} /></td></tr>`)}</tbody></table></section>`}`;
}
