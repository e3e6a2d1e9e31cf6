/** The actions on many keys: deleting a folder, and reverting revisions. Both work in batches, and name the keys that they skip. */
import { html } from './preact.js';
import { perform } from './actions.js';
import { RequestError, post, withQuery } from './api.js';
import { ask } from './dialog.js';
import { count, counted, listed, visible } from './format.js';
import { scopeNames } from './rights.js';
import { session } from './session.js';
import { selector } from './store.js';

/** @typedef {import('./actions.js').Action} Action */
/** @typedef {import('./rights.js').Scope} Scope */

const BATCH_KEYS = 500;

/** A number of keys, with the names of the first few. */
class Tally {
  static NAMED = 5;
  count = 0;
  /** @type {string[]} */
  first = [];

  /** @param {string[]} keys */
  add(keys) {
    this.count += keys.length;
    this.first = [...this.first, ...keys].slice(0, Tally.NAMED);
  }

  /** Returns one sentence, or none without keys. @param {string} label */
  describe(label) {
    return this.count ? [`${label}: ${count(this.count)} (${listed(this.first, this.count)})`] : [];
  }
}

/** Counts the keys of a folder, and deletes them once the user has confirmed that. @param {string} prefix */
export const deleteFolder = prefix => perform(`Counting the keys of ${prefix}`, async action => {
  const seen = await action.query({ target: withQuery('v1/kv', { prefix, count_only: true }) });
  if (action.isSuperseded) return undefined;

  ask({
    title: `Delete ${prefix}?`,
    text: `This deletes ${seen.more ? 'more than ' : ''}${counted(seen.count, 'key')}, but none that is written from now on. Keys without a TTL can be restored until the history is compacted. Type the prefix to confirm.`,
    field: { label: 'Folder', expected: prefix },
    action: 'Delete all keys',
    isDestructive: true,
    onConfirm: () => perform(`Deleting ${prefix}`, action => deleteUnchanged(action, prefix, seen.revision)),
  });
  return undefined;
});

/** Deletes the keys with a prefix that were last written at or before a revision. @param {Action} action @param {string} prefix @param {number} seenRevision */
async function deleteUnchanged(action, prefix, seenRevision) {
  /** @type {number[]} */
  const revisions = [];
  let deleted = 0, newer = new Tally(), binary = new Tally();
  for (let cursor = ''; ;) {
    /** @type {{ items: { key: string, key_base64?: string, revision: number }[], cursor?: string }} */
    const page = await action.query({ target: withQuery('v1/kv', { prefix, keys_only: true, limit: BATCH_KEYS, cursor }) });
    const groups = Object.groupBy(page.items, item => (item.key_base64 ? 'binary' : item.revision > seenRevision ? 'newer' : 'unchanged'));
    newer.add(groups.newer?.map(item => item.key) ?? []);
    binary.add(groups.binary?.map(item => item.key) ?? []);

    const changes = groups.unchanged?.map(({ key, revision }) => ({ key, revision, delete: true })) ?? [];
    try {
      if (changes.length) revisions.push(JSON.parse(await action.write(post('v1/bulk', { changes }))).revision);
    } catch (error) {
      if (!(error instanceof RequestError && error.status === 412)) throw error;

      // A cursor reads at its first page's revision. A new listing has only the keys that are left.
      [cursor, newer, binary] = ['', new Tally(), new Tally()];
      continue;
    }

    deleted += changes.length;
    action.progress(`${counted(deleted, 'key')} deleted so far. Changes lists them, and can revert that.`);
    if (!page.cursor) break;
    cursor = page.cursor;
  }

  const restore = () => perform(`Restoring ${prefix}`, async action => {
    const scopes = [{ name: prefix, isKey: false }];
    const { denied } = await revert(action, revisionSet(revisions), scopes, true);
    if (denied) throw new Error(denied);
    return revertResult(await revert(action, revisionSet(revisions), scopes, false), 'restored');
  });
  return {
    title: `${counted(deleted, 'key')} deleted.`,
    skipped: [...newer.describe('Keys skipped, because they were written meanwhile'), ...binary.describe('Keys skipped, because their names are not text')],
    offer: deleted ? { label: 'Restore them', accept: restore } : undefined,
  };
}

/** Formats ascending revisions as in `2-4,7`. @param {number[]} revisions */
function revisionSet(revisions) {
  /** @type {[number, number][]} */
  const runs = [];
  for (const revision of revisions) {
    const last = runs.at(-1);
    if (last?.[1] === revision - 1) last[1] = revision;
    else runs.push([revision, revision]);
  }
  return runs.map(([first, last]) => (first === last ? first : `${first}-${last}`)).join(',');
}

/** The lists of keys in the response of `POST /v1/undo`. */
const SKIPPED = {
  changed_since: 'Keys skipped, because they have changed since',
  leased: 'Keys skipped, because they had a TTL or a lease (their History tab restores them)',
  already_reverted: 'Keys that are already reverted',
};
const OUTCOMES = { put: 'Keys to restore', deleted: 'Keys to delete', ...SKIPPED };

/**
 * Reverts revisions scope by scope and batch by batch, or previews that. `changed` has the scopes in which keys are put or deleted,
 * and `related` has other revisions that seem to belong to the same operation.
 * @param {Action} action @param {string} revisions @param {Scope[]} scopes @param {boolean} isPreview
 * @returns {Promise<{ tallies: Record<string, Tally>, changed: Scope[], related?: string, denied?: string }>}
 */
async function revert(action, revisions, scopes, isPreview) {
  const tallies = Object.fromEntries(Object.keys(OUTCOMES).map(name => [name, new Tally()]));
  /** @type {Set<Scope>} */
  const changed = new Set();
  let related, denied;
  for (const scope of scopes) {
    /** @type {string | undefined} */
    let cursor;
    do {
      const request = post('v1/undo', { revisions, ...selector(scope), cursor, dry_run: isPreview });
      const batch = isPreview ? await action.query(request) : JSON.parse(await action.write(request));
      for (const [name, tally] of Object.entries(tallies)) tally.add(batch[name]);
      if (batch.put.length || batch.deleted.length) changed.add(scope);
      related ??= batch.related;
      denied ??= batch.denied?.detail;

      cursor = batch.cursor;
      const done = counted(tallies.put.count + tallies.deleted.count, 'key');
      action.progress(isPreview ? `${done} checked so far.` : `${done} reverted so far. Reverting again continues from there.`);
    } while (cursor);
  }
  return { tallies, changed: [...changed], related, denied };
}

/** @param {{ tallies: Record<string, Tally> }} done @param {string} verb */
const revertResult = ({ tallies }, verb) => ({
  title: `${counted(tallies.put.count + tallies.deleted.count, 'key')} ${verb}.`,
  skipped: Object.entries(SKIPPED).flatMap(([name, label]) => tallies[name].describe(label)),
});

/**
 * Previews the revert of revisions with all keys that the user may read, and reverts them once the user has confirmed that.
 * @param {string} revisions @param {Scope[]} listedScopes the scopes under which the list shows the revision @param {string} prefix the list's filter
 */
export const revertRevisions = (revisions, listedScopes, prefix) => perform(`Previewing the revert of revision ${revisions}`, async action => {
  let scopes = session.rights.scopes('read');
  let limit = 'you may not read all keys';
  const { tallies, changed, related, denied } = await revert(action, revisions, scopes, true).catch(error => {
    if (error.code !== 'compacted') throw error;

    // The list has the revision only because a prefix keeps its history.
    scopes = listedScopes;
    limit = 'the revision is compacted, and only kept history remains';
    return revert(action, revisions, scopes, true);
  });
  if (action.isSuperseded) return undefined;

  const spaced = (/** @type {string} */ set) => set.replaceAll(',', ', ');
  const cautions = [
    denied && `You may not revert this: ${denied}`,
    scopes[0].name && `This reverts only the keys under ${scopeNames(scopes)}, because ${limit}.`,
    scopes.some(scope => !scope.name.startsWith(prefix)) && `This also reverts the revision's keys outside ${prefix}.`,
    changed.length > 1 && `The revert is not atomic. It handles these one after another: ${scopeNames(changed)}.`,
  ];
  ask({
    title: `Revert revision ${spaced(revisions)}?`,
    text: [
      related && html`<p class="old">This may be only a part of an operation, which seems to include revision ${spaced(related)}.${' '}
        <button type="button" class="button" onClick=${() => revertRevisions(`${revisions},${related}`, listedScopes, prefix)}>Include them</button></p>`,
      ...cautions.map(text => text && html`<p class="old">${visible(text)}</p>`),
      ...Object.entries(OUTCOMES).flatMap(([name, label]) => tallies[name].describe(label)).map(text => html`<p class="said">${visible(text)}</p>`),
    ],
    action: !denied && changed.length ? 'Revert' : undefined,
    onConfirm: () => perform(`Reverting revision ${revisions}`, async action => revertResult(await revert(action, revisions, changed, false), 'reverted')),
  });
  return undefined;
});
