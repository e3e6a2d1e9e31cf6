/** The History tab: a key's past versions, and the difference between any two. */
import { html, useState } from './preact.js';
import { Difference } from './difference.js';
import { count, visible } from './format.js';
import { useLoader } from './loader.js';
import { session } from './session.js';
import { readHistory, readPast, when } from './store.js';
import { copy } from './widgets.js';

/** @typedef {import('./store.js').Item} Item */
/** @typedef {import('./store.js').Summary} Summary */

const PAGE = 200;

/** @param {{ name: string, now: Item | null, onRestore: (item: Item) => void }} props */
export function History({ name, now, onRestore }) {
  const [wanted, setWanted] = useState(PAGE);
  const [chosenRevision, setChosenRevision] = useState(0);
  const [baseRevision, setBaseRevision] = useState(0);

  const { data, isOld } = useLoader(reader => readHistory(reader, { key: name }, wanted), { intervalMs: 10_000, triggers: [now?.revision, wanted] });
  if (!data) return !isOld && html`<p class="soft">Reading the history …</p>`;

  // The current value outlives the compaction of its write.
  const versions = data.items.length || !now ? data.items : [{ revision: now.revision, put: 1, deleted: 0, keys: [name] }];
  const ending = data.compacted > 0 && `The history up to revision ${count(data.compacted)} is compacted.`;
  if (versions.length === 0) return html`<p class="soft">No history is available for this key. ${ending}</p>`;

  const label = (/** @type {Summary} */ version, /** @type {number} */ index) => {
    const older = versions[index + 1];
    let verb = older?.put ? 'Changed' : 'Created';
    if (version.deleted) verb = 'Deleted';
    else if (!older && (data.more || data.compacted)) verb = 'Written';
    return `${verb} at ${count(version.revision)}`;
  };
  const chosen = chosenRevision || versions[0].revision;

  return html`<div class="history"><ol aria-label="Revisions">
      ${versions.map((version, index) => html`<li key=${version.revision}><button aria-pressed=${String(version.revision === chosen)} onClick=${() => setChosenRevision(version.revision)}>
        <span class="nums">${label(version, index)}</span><span class="soft small">${visible(when(version))}</span></button></li>`)}
      ${data.more ? html`<li><button onClick=${() => setWanted(versions.length + PAGE)}>Show more</button></li>` : ending && html`<li class="soft small">${ending}</li>`}</ol>
    <div><label class="row tools">Compare with <select class="field" value=${baseRevision} onChange=${(/** @type {any} */ event) => setBaseRevision(Number(event.target.value))}>
        <option value="0">the version before it</option>${versions.map((version, index) => html`<option key=${version.revision} value=${version.revision}>${label(version, index)}</option>`)}</select></label>
      <${Comparison} name=${name} revision=${chosen} base=${baseRevision || chosen - 1} now=${now} onRestore=${onRestore} /></div></div>`;
}

/** Shows what changed from the revision `base` to `revision`. @param {{ name: string, revision: number, base: number, now: Item | null, onRestore: (item: Item) => void }} props */
function Comparison({ name, revision, base, now, onRestore }) {
  const { data } = useLoader(async reader => {
    /** @param {number} at @returns {Promise<Item | null | undefined>} undefined if the revision is compacted */
    const read = async at => (at === now?.revision ? now : readPast(reader, name, at).catch(error => {
      if (error.code !== 'compacted') throw error;
      return undefined;
    }));
    return Promise.all([read(base), read(revision)]);
  }, { intervalMs: Infinity, subject: [revision, base] });
  if (!data) return null;

  const [old, item] = data;
  if (item === undefined) return html`<p class="old">This version is compacted.</p>`;

  const mayRestore = item && item.revision !== now?.revision && session.rights.has('write', name);
  return html`${old === undefined && html`<p class="old">The version to compare with is compacted, so this shows the whole value.</p>`}
    <${Difference} old=${old ?? null} now=${item} />
    <div class="row under">${mayRestore && html`<button class="button main" onClick=${() => onRestore(item)}>Restore this value</button>`}
      ${item?.text != null && html`<button class="button" onClick=${() => copy(item.text ?? '')}>Copy the value</button>`}</div>`;
}
