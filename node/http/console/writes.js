/**
 * The actions on a single key: save, delete, restore and undo. Each is a compare-and-swap on the state that the user saw. A key
 * keeps its lease, and a value that had a lease does not become permanent unless the user says so.
 */
import { html } from './preact.js';
import { perform } from './actions.js';
import { RequestError, isDots, namePath, parseWithLeases, post, withQuery } from './api.js';
import { ask } from './dialog.js';
import { Difference } from './difference.js';
import { count, looksSecret, prose, visible } from './format.js';
import { session } from './session.js';
import { bytesOf, isSameContent, readKey, readWrite, when } from './store.js';

/** @typedef {import('./actions.js').Action} Action */
/** @typedef {import('./store.js').Content} Content */
/** @typedef {import('./store.js').Item} Item */
/**
 * A change of one key. A missing key is null.
 * @typedef {object} Change
 * @property {string} key
 * @property {Item | null} seen the state that the user saw, which the change replaces
 * @property {(Content & { lease?: string }) | null} content the new value, with the lease of the version that it comes from
 * @property {(written: Item | null, revision: number) => void} [onWritten]
 */

/** Content types that a PUT would reject or interpret. */
const NOT_BY_PUT = /^\s*(application\/x-www-form-urlencoded|multipart\/form-data)?\s*(;|$)/i;
/** The answer for a key that gets no TTL. */
const NEVER = 'never';
const ATTEMPTS_MAX = 10;

const VERBS = {
  save: { label: 'Save', running: 'Saving', done: 'Saved' },
  delete: { label: 'Delete', running: 'Deleting', done: 'Deleted' },
  restore: { label: 'Restore', running: 'Restoring', done: 'Restored' },
  undo: { label: 'Undo', running: 'Undoing the change of', done: 'Undone' },
};

/**
 * Applies a change. Asks first if there is an `explanation` to show, or a TTL to choose.
 * @param {keyof typeof VERBS} verb @param {Change} change @param {any} [explanation]
 */
export function changeKey(verb, change, explanation) {
  const needsTtl = Boolean(change.content?.lease) && !change.seen?.lease;
  if (!needsTtl && !explanation) return void apply(verb, change, '');

  ask({
    title: `${VERBS[verb].label} ${change.key}?`,
    text: html`${explanation}${needsTtl && html`<p class="said">This value had a TTL or a lease, which cannot be brought back. It may have stood for a running process.</p>`}`,
    field: needsTtl ? { label: `Time to live, such as 30s or 2h, or "${NEVER}"` } : undefined,
    action: VERBS[verb].label,
    onConfirm: typed => apply(verb, change, typed.trim().toLowerCase() === NEVER ? '' : typed),
  });
}

/** Restores a past value, after showing what it replaces. @param {string} key @param {Item} past @param {number} knownRevision the key's revision when the user opened it @param {Change['onWritten']} onWritten */
export const restoreKey = (key, past, knownRevision, onWritten) => perform(`Reading ${key}`, async action => {
  const { item: seen } = await readKey(action, key);
  const write = seen && await readWrite(action, key, seen);
  if (action.isSuperseded) return undefined;

  const replaced = seen ? `This replaces revision ${count(seen.revision)}${write ? `, written ${when(write)}` : ''}.` : 'The key does not exist now.';
  changeKey('restore', { key, seen, content: past, onWritten }, html`
    ${(seen?.revision ?? 0) !== knownRevision && html`<p class="old">This key has changed since you opened it.</p>`}
    <p class="said">${visible(replaced)}${seen?.lease && ' The key keeps its lease.'}</p>
    <${Difference} old=${seen} now=${past} isSecret=${looksSecret(key, seen?.text, past.text)} />`);
  return undefined;
});

/** @param {keyof typeof VERBS} verb @param {Change} change @param {string} ttl empty: no new lease */
function apply(verb, change, ttl) {
  const { key, seen, content, onWritten } = change;
  const { writing } = session;
  if (writing.has(key)) return;

  writing.add(key);
  perform(`${VERBS[verb].running} ${key}`, async action => {
    try {
      const revision = await writeUnlessChanged(action, key, seen, content, ttl);

      // The ID of a new lease is not known yet, but an undo needs only to know that there is one.
      const lease = ttl ? '0' : seen?.lease;
      const written = content && { ...content, revision, version: (seen?.version ?? 0) + 1, bytes: bytesOf(content).length, lease };
      onWritten?.(written, revision);

      const offer = { label: 'Undo', accept: () => changeKey('undo', { key, seen: written, content: seen, onWritten }) };
      return { title: `${VERBS[verb].done} at revision ${count(revision)}.`, offer: verb === 'undo' ? undefined : offer };
    } catch (error) {
      const isInvalidTtl = ttl && error instanceof RequestError && error.status === 400;
      if (!isInvalidTtl || action.isSuperseded) throw error;

      changeKey(verb, change, html`<p class="old">${prose(error.message)}</p>`);
      return undefined;
    } finally {
      writing.delete(key);
    }
  });
}

/**
 * Like `compareAndSwap`, but also succeeds if the key was only written again with the value that the user saw, as by a heartbeat.
 * @param {Action} action @param {string} key @param {Item | null} seen @param {Content | null} content @param {string} ttl
 */
async function writeUnlessChanged(action, key, seen, content, ttl) {
  let current = seen;
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
    try {
      return await compareAndSwap(action, key, current, content, ttl);
    } catch (error) {
      if (!(error instanceof RequestError && error.status === 412)) throw error;
    }

    ({ item: current } = await readKey(action, key));
    if (!isSameContent(current, seen) || Boolean(current?.lease) !== Boolean(seen?.lease)) break;
  }
  throw new Error('This key has changed meanwhile, so nothing was written.');
}

/** Writes or deletes a key if it is still as `seen`, and returns the new revision. @param {Action} action @param {string} key @param {Item | null} seen @param {Content | null} content @param {string} ttl @returns {Promise<number>} */
async function compareAndSwap(action, key, seen, content, ttl) {
  // A PUT cannot name some types, but it can keep the type of a text. That also keeps a lease that a transaction may not name.
  const hasOddType = typeof content?.type === 'string' && NOT_BY_PUT.test(content.type);
  const keepsOddType = hasOddType && Boolean(seen?.lease) && seen?.type === content?.type && seen?.text !== null && content?.text !== null;
  if (isDots(key) || (hasOddType && !keepsOddType)) return transact(action, key, seen, content, ttl);

  const target = `v1/kv/${namePath(key)}`;
  /** @type {Record<string, string>} */
  const headers = seen ? { 'If-Match': `"${seen.revision}"` } : { 'If-None-Match': '*' };
  if (!content) return JSON.parse(await action.write({ target, method: 'DELETE', headers })).revision;

  /** @type {string | Blob} */
  let body = `{"value":${keepsOddType ? JSON.stringify(content.text) : content.text}}`;
  headers['Content-Type'] = 'application/json';
  if (keepsOddType) {
    headers['Balsa-Keep-Text'] = 'true';
  } else if (content.type !== null) {
    headers['Content-Type'] = content.type;
    body = new Blob([bytesOf(content)]);
  }

  const lease = ttl ? { ttl: ttl.trim() || ttl } : { lease: seen ? 'keep' : '' };
  return JSON.parse(await action.write({ target: withQuery(target, lease), method: 'PUT', headers, body })).revision;
}

/** Like `compareAndSwap`, through a transaction. @param {Action} action @param {string} key @param {Item | null} seen @param {Content | null} content @param {string} ttl @returns {Promise<number>} */
async function transact(action, key, seen, content, ttl) {
  const name = `"key":${JSON.stringify(key)}`;
  let operation = `{"delete":{${name}}}`;
  if (content) {
    const lease = ttl ? parseWithLeases(await action.write(post('v1/leases', { ttl: ttl.trim() }))).lease : seen?.lease;
    const base64 = () => btoa(Array.from(bytesOf(content), byte => String.fromCharCode(byte)).join(''));
    const value = content.type === null ? `"value":${content.text}` : `"value_base64":"${base64()}","content_type":${JSON.stringify(content.type)}`;
    operation = `{"put":{${name},${value}${lease ? `,"lease":${lease}` : ''}}}`;
  }

  const body = `{"if":[{${name},"revision":${seen?.revision ?? 0}}],"then":[${operation}]}`;
  const { succeeded, revision } = JSON.parse(await action.write(post('v1/txn', body)));
  if (!succeeded) throw new RequestError(412);
  return revision;
}
