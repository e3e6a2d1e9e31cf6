/** The Changes view: revisions with their authors, times and values, and reverting a revision after a preview. */
import { html, useEffect, useState } from './preact.js';
import { Difference } from './history.js';
import { Wrong, askPerson, count, looksSecret, page, plain, scopeNames, toast, visible } from './kit.js';
import { mergedRevisions, readChange, revert, when } from './store.js';

/** @typedef {import('./store.js').Summary} Summary */
/** @typedef {import('./store.js').MergedSummary} MergedSummary */
/** @typedef {import('./history.js').Change} Change */

const PAGE = 50;
const OUTCOMES = { put: 'Keys to restore', deleted: 'Keys to delete', changed_since: 'Keys skipped, because they have changed since', leased: 'Keys skipped, because they had a lease', already_reverted: 'Keys that are already reverted' };

/** @param {string[]} first @param {number} all */
const names = (first, all) => visible(first.join(', ') + (all > first.length ? ', …' : ''));

/** Shows how a revision changed its first keys. @param {{ summary: Summary }} props */
function Values({ summary: { revision, keys, put, deleted } }) {
  const [found, setFound] = useState(/** @type {Change[] | null} */ (null)), [why, setWhy] = useState('');
  useEffect(() => {
    Promise.all(keys.map(key => readChange(key, revision))).then(setFound, error => setWhy(error.message));
  }, [revision]);
  const more = put + deleted - keys.length;
  return html`<${Wrong} why=${why} />${found?.map(({ before, item }, at) => html`<p class="mono">${visible(keys[at])}</p>
      <${Difference} old=${before} now=${item} isSecret=${looksSecret(keys[at], before?.text, item?.text)} />`)}
    ${more > 0 && html`<p class="soft">To see the other ${count(more)} keys, narrow the prefix.</p>`}`;
}

export function Changes() {
  const [prefix, setPrefix] = useState(''), [onlyDeletes, setOnlyDeletes] = useState(false), [wanted, setWanted] = useState(PAGE);
  const [found, setFound] = useState(/** @type {MergedSummary[] | null} */ (null)), [why, setWhy] = useState(''), [reverts, setReverts] = useState(0);
  // The page redraws by itself, which would discard text that is only in the field.
  const [typed, setTyped] = useState('');
  useEffect(() => setTyped(prefix), [prefix]);
  const [opened, setOpened] = useState(0);
  const { rights } = page, listed = rights.scopes('read', prefix);
  useEffect(() => {
    const stop = new AbortController();
    setFound(null);
    setWhy('');
    mergedRevisions(listed, onlyDeletes ? { events: 'delete' } : {}, wanted, stop.signal).then(setFound, error => stop.signal.aborted || setWhy(error.message));
    return () => stop.abort();
  }, [prefix, onlyDeletes, wanted, reverts]);
  const mayRevert = (/** @type {Summary} */ one) => one.keys.every(key => rights.has('write', key));
  const progress = (/** @type {string} */ verb) => (/** @type {number} */ keys) => toast(`${verb} ${count(keys)} keys …`);

  /** Previews a revert with all keys that the user may read, whatever prefix the list shows. @param {MergedSummary} summary */
  const preview = async summary => {
    let scopes = rights.scopes('read');
    let isCompacted = false;
    let set = String(summary.revision);

    /** @param {string} revisions @returns {ReturnType<typeof revert>} */
    const check = revisions => revert(revisions, scopes, true, progress('Checked')).catch(error => {
      if (error.code !== 'compacted' || isCompacted) throw error;

      // The list has the revision only because a prefix keeps its history.
      scopes = summary.scopes;
      isCompacted = true;
      return check(revisions);
    });

    let { totals, changed, related, denied } = await check(set);
    const ask = () => askPerson({
      title: `Revert revision ${set.replaceAll(',', ', ')}?`, action: !denied && totals.put.count + totals.deleted.count ? 'Revert' : undefined,
      text: [
        denied && html`<p class="old">You may not revert this: ${denied}</p>`,
        related && html`<p class="old">This may be only a part of an operation, which seems to include revision ${related.replaceAll(',', ', ')}. <button type="button" class="button" onClick=${() => widen().catch(error => setWhy(error.message))}>Include them</button></p>`,
        scopes[0].name && html`<p class="old">This reverts only the keys under ${plain(scopeNames(scopes))}, because ${isCompacted ? 'the revision is compacted, and only kept history remains' : 'you may not read all keys'}.</p>`,
        scopes.some(scope => !scope.name.startsWith(prefix)) && html`<p class="old">This also reverts the revision's keys outside ${plain(prefix)}.</p>`,
        changed.length > 1 && html`<p class="old">The revert is not atomic. It handles these one after another: ${plain(scopeNames(changed))}.</p>`,
        ...Object.entries(OUTCOMES).filter(([name]) => totals[name].count).map(([name, text]) => html`<p class="said">${text}: ${count(totals[name].count)} (${names(totals[name].first, totals[name].count)})</p>`),
      ],
      onYes: () => revert(set, changed, false, progress('Handled')).then(done => {
        toast(`${count(done.totals.put.count + done.totals.deleted.count)} keys reverted.`);
        setReverts(reverts + 1);
      }, error => setWhy(`${error.message} Revert again to continue.`)),
    });
    const widen = async () => {
      const wider = `${set},${related}`;
      ({ totals, changed, related, denied } = await check(wider));
      set = wider;
      ask();
    };
    ask();
  };
  return html`<h1 class="spaced">Changes</h1>
    <div class="row"><label>Prefix <input class="field mono" value=${typed} onInput=${(/** @type {any} */ event) => setTyped(event.target.value)} onChange=${(/** @type {any} */ event) => setPrefix(event.target.value)} /></label>
      <label><input type="checkbox" checked=${onlyDeletes} onChange=${() => setOnlyDeletes(!onlyDeletes)} /> Only deletions</label></div>
    <${Wrong} why=${why} />
    ${!rights.hasAll('read', prefix) && html`<p class="soft">${listed.length ? visible(`You can see the changes under ${scopeNames(listed)}.`) : `You do not have permission to read any keys${prefix && ' with this prefix'}.`}</p>`}
    ${!found?.length ? !why && listed.length > 0 && html`<p class="soft">${found ? 'The history has no such changes.' : 'Reading the history …'}</p>`
      : html`<table class="list"><thead><tr>${['Revision', 'When (UTC) and who', 'Change', 'Keys'].map(text => html`<th>${text}</th>`)}<th><span class="vh">Actions</span></th></tr></thead>
        <tbody>${found.flatMap(one => [html`<tr key=${one.revision}><td class="nums" data-label="Revision">${count(one.revision)}</td><td>${visible(when(one))}</td>
          <td>${[one.put && `${count(one.put)} put`, one.deleted && `${count(one.deleted)} deleted`].filter(Boolean).join(', ')}</td>
          <td class="mono">${names(one.keys, one.put + one.deleted)}</td>
          <td><button class="button" aria-expanded=${String(opened === one.revision)} onClick=${() => setOpened(opened === one.revision ? 0 : one.revision)}>Values</button>
            ${' '}${mayRevert(one) && html`<button class="button" onClick=${() => preview(one).catch(error => setWhy(error.message))}>Revert…</button>`}</td></tr>`,
        opened === one.revision && html`<tr key=${-one.revision}><td colspan="5"><${Values} summary=${one} /></td></tr>`])}</tbody></table>`}
    ${found?.length === wanted && html`<button class="button" onClick=${() => setWanted(2 * wanted)}>Show more</button>`}`;
}
