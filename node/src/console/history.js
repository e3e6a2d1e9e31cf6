/** The History tab: a key's past revisions, with a diff for each change. */
import { html, useEffect, useRef, useState } from './preact.js';
import { Concealed, Wrong, ask, copy, count, page, setPage, toast, visible, watch } from './kit.js';
import { arranged, difference, fault, parts, unquoted } from './json.js';
import { item, putBack, read, revisions, when } from './store.js';

/** @typedef {import('./store.js').Item} Item */
/** @typedef {import('./store.js').Content} Content */
/** @typedef {{ revision: number, item: Item | null, before: Item | null }} Change */
/** A key's history, complete up to the revision `until`. `oldest` is the oldest readable revision if compaction cut the history short, and otherwise 0. @typedef {{ changes: Change[], until: number, oldest: number }} Past */

/** The number of changes per page. */
const LISTED = 200;

/** Shows a line diff of two values. Strings are compared as text, unless that would hide the difference. @param {{ old: Content | null, now: Content | null, isSecret?: boolean }} props */
export function Difference({ old, now, isSecret }) {
  const sides = [old, now], strings = sides.map(side => (side?.text == null ? null : side.type === null ? unquoted(side.text) : side.text));
  const areStrings = strings[0] !== strings[1] && sides.every((side, at) => !side || strings[at] !== null);
  const [before, after] = areStrings ? strings : sides.map(side => (side?.text == null ? null : side.type === null && !fault(side.text) ? arranged(side.text) : side.text));
  return html`<${Concealed} isSecret=${isSecret}><div class="diff" tabindex="0" role="region" aria-label="Difference">${difference(before, after).map(([kind, text]) => html`<div class=${kind}>${text}</div>`)}</div><//>`;
}

/** Fetches a key's changes from the revision `from` onwards, newest first. @param {string} key @param {number} from @returns {Promise<Past>} */
async function changes(key, from) {
  const until = Number((await ask(`v1/kv?${new URLSearchParams({ start: key, end: key + '\0', keys_only: '' })}`, { quiet: true })).headers.get('balsa-revision'));
  for (let oldest = 0; from <= until;) {
    const target = new URLSearchParams({ key, from: String(from), until: String(until), prev: '' });
    setPage({ request: { target: `v1/watch?${target}` } });
    /** @type {Change[]} */
    const found = [];
    try {
      for await (const { kind, data } of watch(String(target))) {
        if (kind === 'compacted') throw Object.assign(new Error(kind), { problem: JSON.parse(data) });
        if (kind === 'progress' && JSON.parse(data).revision >= until) return { changes: found.reverse(), until, oldest };
        if (kind !== 'put' && kind !== 'delete') continue;
        const members = Object.fromEntries(parts(data));
        const before = members.prev && members.prev !== 'null' ? item(members.prev) : null;
        found.push({ revision: Number(members.revision), item: kind === 'put' ? item(data) : null, before });
      }
      throw new Error('the watch ended early');
    } catch (error) {
      const compacted = /** @type {any} */ (error).problem?.oldest_revision;
      if (!compacted || from > compacted) throw error;
      oldest = compacted;
      from = compacted + 1;
    }
  }
  return { changes: [], until, oldest: 0 };
}

/** @param {{ name: string, now: Item | null, at: string, onSaved: () => void }} props */
export function History({ name, now, at, onSaved }) {
  const [past, setPast] = useState(/** @type {Past | null} */ (null)), had = useRef(/** @type {Past | null} */ (null));
  const [chosen, setChosen] = useState(0), [listed, setListed] = useState(LISTED), [why, setWhy] = useState('');
  const [stamps, setStamps] = useState(/** @type {import('./store.js').Summary[] | null} */ (null));
  useEffect(() => { if (past?.changes.length) revisions({ key: name, until: String(past.until) }, Math.min(listed, past.changes.length)).then(setStamps, () => {}); }, [past, listed]);
  useEffect(() => {
    const before = had.current;
    changes(name, before ? before.until + 1 : 1).then(found => {
      had.current = before ? { changes: [...found.changes, ...before.changes], until: found.until, oldest: before.oldest } : found;
      setPast(had.current);
    }, () => setWhy('The history could not be read.'));
  }, [now?.revision]);
  if (why) return html`<${Wrong} why=${why} />`;
  if (!past) return html`<p class="soft">Reading the history …</p>`;
  const change = past.changes.find(one => one.revision === chosen) ?? past.changes[0];
  if (!change) return html`<p class="soft">No history is available for this key.</p>`;
  const then = change.item, isNow = at === '' && then?.revision === now?.revision;
  const back = async () => {
    // Server-sent events normalize line breaks in JSON, so the exact value has to be read.
    const answer = await read(name, String(change.revision)).then(exact => exact.item && putBack(name, exact.item)).catch(error => ({ status: 0, problem: { detail: error.message } }));
    toast(answer?.status === 200 ? `Restored revision ${count(change.revision)}.` : answer?.problem?.detail ?? 'The request failed.');
    onSaved();
  };
  const begins = past.changes.at(-1)?.item?.version === 1;
  return html`<div class="history"><ol aria-label="Revisions">${past.changes.slice(0, listed).map(one => html`<li key=${one.revision}><button aria-pressed=${String(one === change)} onClick=${() => setChosen(one.revision)}><span class="nums">${one.item ? (one.item.version === 1 ? 'Created' : 'Changed') : 'Deleted'} at ${count(one.revision)}</span><span class="soft small">${stamps && visible(when(stamps.find(stamp => stamp.revision === one.revision)))}</span></button></li>`)}
      ${past.changes.length > listed ? html`<li><button onClick=${() => setListed(listed + LISTED)}>Show more</button></li>` : past.oldest > 0 && !begins && html`<li class="soft small">History begins at revision ${count(past.oldest)}.</li>`}</ol>
    <div><${Difference} old=${change.before} now=${then} />
      <div class="row under">${then && !isNow && page.rights.has('write', name) && html`<button class="button main" onClick=${back}>Restore this value</button>`}${then?.text != null && html`<button class="button" onClick=${() => copy(then.text ?? '')}>Copy the value</button>`}</div></div></div>`;
}
