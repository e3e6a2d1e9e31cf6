/** The pane of one key: its facts and its lease, and the tabs for its value, its history and its usage. */
import { html, useRef, useState } from './preact.js';
import { isDots, namePath, withQuery } from './api.js';
import { PastValue, Value } from './editor.js';
import { count, quoted, size, span, visible } from './format.js';
import { History } from './history.js';
import { useLoader } from './loader.js';
import { readLease } from './locks.js';
import { go } from './route.js';
import { session } from './session.js';
import { range, readKey, readWrite, when } from './store.js';
import { Command, curl } from './widgets.js';
import { restoreKey } from './writes.js';

/** @typedef {import('./store.js').Item} Item */
/** A key at a revision of the store. @typedef {{ item: Item | null, revision: number }} Snapshot */
/** @typedef {Snapshot & { past?: Item | null, lease?: import('./locks.js').Lease | null, write?: import('./store.js').Summary }} Facts */

const TABS = { value: 'Value', history: 'History', use: 'Usage' };

/** @param {{ name: string, tab: string, at: string }} props */
export function Key({ name, tab, at }) {
  const { data, isOld } = useLoader((reader, /** @type {Facts | undefined} */ previous) => readFacts(reader, name, at, previous), { intervalMs: 1_500 });

  // The user's own write counts at once, so that the next edit starts from it.
  const [written, setWritten] = useState(/** @type {Snapshot | null} */ (null));
  const now = written && data && written.revision > data.revision ? written.item : data?.item;

  // A restore points out the changes that this page has not made.
  const knownRevision = useRef(/** @type {number | undefined} */ (undefined));
  if (now !== undefined) knownRevision.current ??= now?.revision ?? 0;
  const onWritten = (/** @type {Item | null} */ item, /** @type {number} */ revision) => {
    knownRevision.current = item?.revision ?? 0;
    setWritten({ item, revision });
  };
  const onRestore = (/** @type {Item} */ past) => restoreKey(name, past, knownRevision.current ?? 0, onWritten);

  const content = () => {
    if (tab === 'use') return html`<${Usage} name=${name} />`;
    if (tab === 'history') return now !== undefined && html`<${History} name=${name} now=${now} onRestore=${onRestore} />`;
    if (!at) return html`<${Value} name=${name} now=${now} onWritten=${onWritten} />`;
    return data && html`<${PastValue} name=${name} item=${data.past} at=${at} onRestore=${onRestore} />`;
  };
  const shown = at ? data?.past : now;
  const write = data?.write?.revision === shown?.revision ? data?.write : undefined;

  return html`<article class="item"><button class="button quiet back" onClick=${() => go({ key: '' })}>‹ All keys</button><h1>${visible(name)}</h1>
    ${shown && html`<div class="row meta nums"><span>Revision ${count(shown.revision)}</span>${write?.author && html`<span>${visible(when(write))}</span>`}
      <span>${shown.version === 1 ? 'written once' : `written ${count(shown.version)} times`}</span><span>${size(shown.bytes)}</span>
      ${at ? shown.lease && html`<span class="tag">had lease ${shown.lease}</span>` : data?.item?.lease && html`<${Lease} id=${data.item.lease} lease=${data.lease} isOld=${isOld} />`}</div>`}
    <div class="tabs" role="tablist">${Object.entries(TABS).map(([id, text]) => html`<button role="tab" aria-selected=${String(tab === id)} onClick=${() => go({ tab: id })}>${text}</button>`)}</div>
    ${at && session.drafts.has(name) && html`<p class="old">You have a draft of this key. <button class="button" onClick=${() => go({ at: '', tab: 'value' })}>Open the draft</button></p>`}
    ${content()}</article>`;
}

/** Reads a key's current state, its lease and its author, and its value at the revision `at`. @param {import('./loader.js').Reader} reader @param {string} name @param {string} at @param {Facts} [previous] @returns {Promise<Facts>} */
async function readFacts(reader, name, at, previous) {
  const { item, revision } = await readKey(reader, name, { known: previous?.item });
  const past = at ? (await readKey(reader, name, { at, known: previous?.past })).item : undefined;
  const lease = item?.lease && !at ? await readLease(reader, item.lease) : undefined;

  // The history cannot be read without a quorum.
  const shown = at ? past : item;
  let write = previous?.write;
  if (shown && write?.revision !== shown.revision && !reader.isLocal) write = await readWrite(reader, name, shown);
  return { item, revision, past, lease, write };
}

/** @param {{ id: string, lease?: import('./locks.js').Lease | null, isOld: boolean }} props */
function Lease({ id, lease, isOld }) {
  const owner = lease ? lease.owner && ` of ${lease.owner}` : ' of another principal';
  return html`<span>${visible(`lease ${id}${owner ?? ''}`)}</span><span class="tag">expires${lease && !isOld ? ` in ${span(lease.remaining_ms)}` : ''}</span>`;
}

/** @param {{ name: string }} props */
function Usage({ name }) {
  const argument = (name.startsWith('-') ? '-- ' : '') + quoted(name);
  const commands = isDots(name)
    ? { 'With curl': curl({ target: withQuery('v1/kv', range({ name, isKey: true })) }) }
    : { 'With curl': curl({ target: `v1/kv/${namePath(name)}` }), 'With the command line tool': `balsa get ${argument}`, 'Watch it': `balsa watch ${argument}` };
  return Object.entries(commands).map(([text, run]) => html`<div class="use">${text}<${Command} run=${run} /></div>`);
}
