/** The console's data layer: reading, writing and restoring keys. */
import { ask, isChangedByBrowsers, path, timestamp, write } from './kit.js';
import { parts } from './json.js';

/** @typedef {import('./kit.js').Answer} Answer */
/** @typedef {import('./kit.js').Scope} Scope */
/** A key's state at one revision. `type`: null for JSON, empty for a value written through the etcd API; `text`: JSON, or text of this type; `base64`: a value that is not UTF-8.
 * @typedef {{ revision: number, version: number, text: string | null, base64: string | null, type: string | null, bytes: number, lease?: string, ttl_ms?: number }} Item */
/** A value to write. @typedef {{ text: string | null, base64?: string | null, type: string | null }} Content */

/** The timeout for a linearizable read, after which the console falls back to a stale read. */
const READ_TIMEOUT_MS = 2_000;

/** @param {Answer} answer */
const failed = answer => Object.assign(new Error(answer.problem?.detail ?? `The node responded with status ${answer.status}.`), { status: answer.status, code: answer.problem?.code });

/** Returns the parameters that select a scope in `GET /v1/kv`. @param {Scope} scope @returns {Record<string, string>} */
export const range = ({ name, isKey }) => (isKey ? { start: name, end: name + '\0' } : { prefix: name });
/** Returns the parameters that select a scope in the history and in an undo. @param {Scope} scope @returns {Record<string, string>} */
const selector = ({ name, isKey }) => (isKey ? { key: name } : { prefix: name });

/** Parses an item of a response, and keeps the exact text of its value. @param {string} json @returns {Item} */
export function item(json) {
  const members = Object.fromEntries(parts(json));
  const type = members.content_type ? JSON.parse(members.content_type) : null;
  const base64 = members.value_base64 ? JSON.parse(members.value_base64) : null;
  const text = members.value === undefined ? null : type === null ? members.value : JSON.parse(members.value);
  const bytes = text === null ? atob(base64 ?? '').length : new TextEncoder().encode(text).length;
  return { revision: Number(members.revision), version: Number(members.version), text, base64, type, bytes, lease: members.lease }; // a lease ID may need 64 bits
}

/**
 * Reads keys. Without a quorum, falls back to a stale read and sets `isOld`.
 * @param {string} target with parameters
 * @param {{ quiet?: boolean }} [asking]
 * @returns {Promise<Answer & { isOld: boolean }>}
 */
export async function readKeys(target, asking) {
  const answer = await ask(target, { ...asking, headers: { 'Balsa-Timeout-Ms': String(READ_TIMEOUT_MS) } });
  if (answer.status !== 503) return { ...answer, isOld: false };
  const old = await ask(`${target}&consistency=stale`, { ...asking, quiet: true });
  return old.status === 200 ? { ...old, isOld: true } : { ...answer, isOld: false };
}

/**
 * Reads a key. Skips the value if the key's revision still matches `known`.
 * @param {string} key @param {string} at a revision; empty: now @param {Item | null} [known]
 * @returns {Promise<{ item: Item | null, isOld: boolean }>}
 */
export async function read(key, at, known) {
  const target = `v1/kv?${new URLSearchParams({ start: key, end: key + '\0', ...(at && { revision: at }) })}`, quiet = known !== undefined;
  const answer = await readKeys(known ? `${target}&keys_only` : target, { quiet });
  if (answer.status !== 200) throw failed(answer);
  const [seen] = parts(Object.fromEntries(parts(answer.text)).items).map(([, one]) => one);
  if (!seen) return { item: null, isOld: answer.isOld };
  let found = item(seen);
  if (known && found.revision === known.revision) found = { ...known, lease: found.lease };
  else if (known) return read(key, at);
  if (found.lease && !at) {
    const lease = await ask(`v1/leases/${found.lease}`, { quiet: true });
    found.ttl_ms = lease.status === 200 ? JSON.parse(lease.text).remaining_ms : undefined;
  }
  return { item: found, isOld: answer.isOld };
}

/** Reads a key before and after a revision. @param {string} key @param {number} revision */
export async function readChange(key, revision) {
  const at = async (/** @type {number} */ revision) => (revision ? (await read(key, String(revision))).item : null);
  const [before, item] = await Promise.all([at(revision - 1), at(revision)]);
  return { revision, before, item };
}

/** Returns a value's bytes as a Blob, for upload or download. @param {Content} content */
export const blob = ({ text, base64 }) => new Blob([base64 ? Uint8Array.from(atob(base64), sign => sign.charCodeAt(0)) : text ?? '']);

/** Content types that a PUT would reject or interpret. Only a transaction can store them. */
const NOT_BY_PUT = /^\s*(application\/x-www-form-urlencoded|multipart\/form-data)?\s*(;|$)/i;

/** Returns a transaction's put operation. @param {string} key @param {Content} content @param {string} [lease] */
function putOperation(key, { text, base64, type }, lease) {
  const encoded = () => base64 ?? btoa(Array.from(new TextEncoder().encode(text ?? ''), byte => String.fromCharCode(byte)).join(''));
  const value = type === null ? `"value":${text}` : `"value_base64":"${encoded()}","content_type":${JSON.stringify(type)}`;
  return `{"put":{"key":${JSON.stringify(key)},${value}${lease ? `,"lease":${lease}` : ''}}}`;
}

/** Like `set`, through a transaction. @param {string} key @param {Content} content @param {number} revision @returns {Promise<Answer>} */
async function setByTransaction(key, content, revision) {
  const lease = revision ? (await read(key, '')).item?.lease : undefined;
  const body = `{"if":[{"key":${JSON.stringify(key)},"revision":${revision}}],"then":[${putOperation(key, content, lease)}]}`;
  const answer = await write('v1/txn', { method: 'POST', headers: { 'Content-Type': 'application/json' }, body });
  // A transaction cannot name the private lease of a key with a TTL, or another caller's lease. Keeping the lease matters more than the type.
  if (lease && [403, 404].includes(answer.status)) return set(key, { ...content, type: 'application/octet-stream' }, revision);
  return answer.status === 200 && !JSON.parse(answer.text).succeeded ? { ...answer, status: 412 } : answer;
}

/**
 * Writes a key with compare-and-swap on `revision`, where 0 means that the key must not exist. A null `content` deletes the key.
 * @param {string} key @param {Content | null} content @param {number} revision @returns {Promise<Answer>}
 */
export async function set(key, content, revision) {
  if (isChangedByBrowsers(key)) throw new Error('Browsers cannot send keys that have . or .. as a path segment. Use balsa put or balsa delete for this key.');
  /** @type {Record<string, string>} */
  const headers = revision ? { 'If-Match': `"${revision}"` } : { 'If-None-Match': '*' };
  if (!content) return write(`v1/kv/${path(key)}`, { method: 'DELETE', headers });
  if (content.type !== null && NOT_BY_PUT.test(content.type)) return setByTransaction(key, content, revision);
  headers['Content-Type'] = content.type ?? 'application/json';
  const body = content.type ? blob(content) : `{"value":${content.text}}`;
  return write(`v1/kv/${path(key)}${revision ? '?lease=keep' : ''}`, { method: 'PUT', headers, body });
}

/** Restores an earlier value of a key, overwriting the current value. @param {string} key @param {Content} content */
export const putBack = async (key, content) => set(key, content, (await read(key, '')).item?.revision ?? 0);

/** The response of `POST /v1/undo` lists keys under these names. */
const REVERT_LISTS = /** @type {const} */ (['put', 'deleted', 'changed_since', 'leased', 'already_reverted']);
/** The number of keys that a total names. */
const NAMED = 5;
/** The number of keys and the first few, for each list. @typedef {Record<string, { count: number, first: string[] }>} Totals */

/**
 * Reverts revisions scope by scope and batch by batch, or previews that. `changed` has the scopes in which keys are put or deleted,
 * and `related` has other revisions that seem to belong to the same operation.
 * @param {string} revisions @param {Scope[]} scopes @param {boolean} dry_run @param {(keys: number) => void} onProgress
 * @returns {Promise<{ totals: Totals, changed: Scope[], related?: string, denied?: string }>}
 */
export async function revert(revisions, scopes, dry_run, onProgress) {
  /** @type {Totals} */
  const totals = Object.fromEntries(REVERT_LISTS.map(name => [name, { count: 0, first: [] }]));
  /** @type {Set<Scope>} */
  const changed = new Set();
  let related, denied, done = 0;
  for (const scope of scopes) {
    for (let cursor; ;) {
      const request = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify({ revisions, ...selector(scope), cursor, dry_run }) };
      const answer = await (dry_run ? ask : write)('v1/undo', request);
      if (answer.status !== 200) throw failed(answer);

      const batch = JSON.parse(answer.text);
      for (const [name, total] of Object.entries(totals)) {
        total.count += batch[name].length;
        total.first = [...total.first, ...batch[name]].slice(0, NAMED);
        done += batch[name].length;
      }
      if (batch.put.length || batch.deleted.length) changed.add(scope);
      related ??= batch.related;
      denied ??= batch.denied?.detail;

      if (!batch.cursor) break;
      cursor = batch.cursor;
      onProgress(done);
    }
  }
  return { totals, changed: [...changed], related, denied };
}

/** @typedef {{ revision: number, time_ms?: number, author?: string, put: number, deleted: number, keys: string[] }} Summary */

/** Returns up to `limit` revisions from `GET /v1/history`, newest first. @param {Record<string, string>} query @param {number} limit @param {AbortSignal} [signal] @returns {Promise<Summary[]>} */
export async function revisions(query, limit, signal) {
  /** @type {Summary[]} */
  const found = [];
  for (let until = ''; ;) {
    const answer = await ask(`v1/history?${new URLSearchParams({ ...query, limit: String(limit - found.length), ...(until && { until }) })}`, { quiet: 'until' in query });
    signal?.throwIfAborted();
    if (answer.status !== 200) throw failed(answer);
    const page = JSON.parse(answer.text);
    found.push(...page.revisions);
    if (!page.next || found.length === limit) return found;
    until = String(page.next);
  }
}

/** A revision's summary over several scopes, with those that it changed. @typedef {Summary & { scopes: Scope[] }} MergedSummary */

/**
 * Returns the newest `limit` revisions that changed any of the scopes, which must not overlap.
 * @param {Scope[]} scopes @param {Record<string, string>} filter @param {number} limit @param {AbortSignal} signal
 * @returns {Promise<MergedSummary[]>}
 */
export async function mergedRevisions(scopes, filter, limit, signal) {
  const lists = await Promise.all(scopes.map(scope => revisions({ ...selector(scope), ...filter }, limit, signal)));

  /** @type {Map<number, MergedSummary>} */
  const merged = new Map();
  for (const [index, list] of lists.entries()) {
    for (const part of list) {
      const whole = merged.get(part.revision) ?? { ...part, put: 0, deleted: 0, keys: [], scopes: [] };
      whole.put += part.put;
      whole.deleted += part.deleted;
      whole.keys.push(...part.keys);
      whole.scopes.push(scopes[index]);
      merged.set(part.revision, whole);
    }
  }
  return [...merged.values()].sort((a, b) => b.revision - a.revision).slice(0, limit);
}

/** Formats a revision's time and author. @param {Summary} [summary] */
export const when = summary => (summary?.time_ms === undefined ? 'unknown' : `${timestamp(summary.time_ms)} by ${summary.author}`);
