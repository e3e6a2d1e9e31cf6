/** The Changes view: revisions with their authors, times and values. */
import { html, useState } from './preact.js';
import { revertRevisions } from './batches.js';
import { Difference } from './difference.js';
import { count, listed, looksSecret, visible } from './format.js';
import { useLoader } from './loader.js';
import { scopeNames } from './rights.js';
import { session } from './session.js';
import { readHistory, readPast, selector, when } from './store.js';

/** @typedef {import('./rights.js').Scope} Scope */
/** A revision's summary over several scopes, with those that it changed. @typedef {import('./store.js').Summary & { scopes: Scope[] }} Summary */

const PAGE = 50;

export function Changes() {
  const [filter, setFilter] = useState({ prefix: '', onlyDeletes: false });
  const [typed, setTyped] = useState('');
  const [wanted, setWanted] = useState(PAGE);
  const [opened, setOpened] = useState(0);

  const { prefix, onlyDeletes } = filter;
  const { rights } = session, scopes = rights.scopes('read', prefix);
  const { data, isOld } = useLoader(reader => readChanges(reader, scopes, onlyDeletes, wanted), { intervalMs: 2_000, subject: [filter], triggers: [wanted] });

  /** @param {Summary} change */
  const rows = change => {
    const { revision, put, deleted, keys } = change;
    const mayRevert = keys.every(key => rights.has('write', key));
    return [
      html`<tr key=${revision}><td class="nums" data-label="Revision">${count(revision)}</td><td>${visible(when(change))}</td>
        <td class="nums">${[put && `${count(put)} put`, deleted && `${count(deleted)} deleted`].filter(Boolean).join(', ')}</td>
        <td class="mono">${visible(listed(keys, put + deleted))}</td>
        <td class="buttons"><button class="button" aria-expanded=${String(opened === revision)} onClick=${() => setOpened(opened === revision ? 0 : revision)}>Values</button>
          ${' '}${mayRevert && html`<button class="button" onClick=${() => revertRevisions(String(revision), change.scopes, prefix)}>Revert…</button>`}</td></tr>`,
      opened === revision && html`<tr key=${-revision}><td colspan="5"><${Values} change=${change} /></td></tr>`,
    ].filter(Boolean);
  };

  return html`<h1 class="spaced">Changes</h1>
    <div class="row tools">
      <label>Prefix <input class="field mono" value=${typed} onInput=${(/** @type {any} */ event) => setTyped(event.target.value)} onChange=${() => setFilter({ ...filter, prefix: typed })} /></label>
      <label><input type="checkbox" checked=${onlyDeletes} onChange=${() => setFilter({ ...filter, onlyDeletes: !onlyDeletes })} /> Only deletions</label></div>
    ${!rights.hasAll('read', prefix) && html`<p class="soft">${scopes.length ? visible(`You can see the changes under ${scopeNames(scopes)}.`) : `You do not have permission to read any keys${prefix && ' with this prefix'}.`}</p>`}
    ${!data && !isOld && html`<p class="soft">Reading the history …</p>`}
    ${data?.items.length === 0 && scopes.length > 0 && html`<p class="soft">The history has no such changes.</p>`}
    ${Boolean(data?.items.length) && html`<table class="list"><thead><tr>${['Revision', 'When (UTC) and who', 'Change', 'Keys'].map(text => html`<th>${text}</th>`)}<th><span class="vh">Actions</span></th></tr></thead>
      <tbody>${data?.items.flatMap(rows)}</tbody></table>`}
    ${data?.more && html`<button class="button under" onClick=${() => setWanted(2 * data.items.length)}>Show more</button>`}
    ${data && !data.more && data.compacted > 0 && html`<p class="soft under">The changes up to revision ${count(data.compacted)} are missing, because the history is compacted.</p>`}`;
}

/**
 * Reads the newest revisions that changed any of the scopes, which must not overlap.
 * @param {import('./loader.js').Reader} reader @param {Scope[]} scopes @param {boolean} onlyDeletes @param {number} wanted
 * @returns {Promise<import('./store.js').History<Summary>>}
 */
async function readChanges(reader, scopes, onlyDeletes, wanted) {
  const lists = await Promise.all(scopes.map(scope => readHistory(reader, { ...selector(scope), events: onlyDeletes ? 'delete' : '' }, wanted)));

  /** @type {Map<number, Summary>} */
  const merged = new Map();
  for (const [index, list] of lists.entries()) {
    for (const part of list.items) {
      const whole = merged.get(part.revision) ?? { ...part, put: 0, deleted: 0, keys: [], scopes: [] };
      whole.put += part.put;
      whole.deleted += part.deleted;
      whole.keys.push(...part.keys);
      whole.scopes.push(scopes[index]);
      merged.set(part.revision, whole);
    }
  }

  return {
    items: [...merged.values()].sort((a, b) => b.revision - a.revision).slice(0, wanted),
    more: merged.size > wanted || lists.some(list => list.more),
    compacted: Math.max(0, ...lists.map(list => list.compacted)),
  };
}

/** Shows how a revision changed its first keys. @param {{ change: Summary }} props */
function Values({ change: { revision, keys, put, deleted } }) {
  const { data } = useLoader(reader => Promise.all(keys.map(async key => {
    const [old, now] = await Promise.all([readPast(reader, key, revision - 1), readPast(reader, key, revision)]);
    return { key, old, now };
  })), { intervalMs: Infinity, subject: [keys] });

  const others = put + deleted - keys.length;
  return html`${data?.map(({ key, old, now }) => html`<p class="mono">${visible(key)}</p><${Difference} old=${old} now=${now} isSecret=${looksSecret(key, old?.text, now?.text)} />`)}
    ${others > 0 && html`<p class="soft">To see the other ${count(others)} keys, narrow the prefix.</p>`}`;
}
