/** Keys as the node has them: how they are read, written and brought back. Nothing here is drawn. */
import { ask, isChangedByBrowsers, path, write } from './kit.js';
import { parts } from './json.js';

/** @typedef {import('./kit.js').Answer} Answer */
/** A key as it was at a moment. `type`: null for JSON, empty for a value written through the etcd API; `text`: JSON, or text of this type; `base64`: bytes that are no text.
 * @typedef {{ revision: number, version: number, text: string | null, base64: string | null, type: string | null, bytes: number, lease?: string, ttl_ms?: number }} Item */
/** What a key is to hold. @typedef {{ text: string | null, base64?: string | null, type: string | null }} Content */

/** How long a node may look for a majority before it is asked for what it has itself. */
const PATIENCE_MS = 2_000;

/** @param {Answer} answer */
const failed = answer => Object.assign(new Error(answer.problem?.detail ?? `The node answered ${answer.status}.`), { status: answer.status });

/** Cuts an item out of an answer, with its value as it is written. @param {string} json @returns {Item} */
export function item(json) {
  const members = Object.fromEntries(parts(json));
  const type = members.content_type ? JSON.parse(members.content_type) : null;
  const base64 = members.value_base64 ? JSON.parse(members.value_base64) : null;
  const text = members.value === undefined ? null : type === null ? members.value : JSON.parse(members.value);
  const bytes = text === null ? atob(base64 ?? '').length : new TextEncoder().encode(text).length;
  return { revision: Number(members.revision), version: Number(members.version), text, base64, type, bytes, lease: members.lease }; // a lease ID may need 64 bits
}

/**
 * Reads keys. If no majority answers, it reads what this node has, and says so.
 * @param {string} target with parameters
 * @param {{ quiet?: boolean }} [asking]
 * @returns {Promise<Answer & { isOld: boolean }>}
 */
export async function readKeys(target, asking) {
  const answer = await ask(target, { ...asking, headers: { 'Balsa-Timeout-Ms': String(PATIENCE_MS) } });
  if (answer.status !== 503) return { ...answer, isOld: false };
  const old = await ask(`${target}&consistency=stale`, { ...asking, quiet: true });
  return old.status === 200 ? { ...old, isOld: true } : { ...answer, isOld: false };
}

/**
 * Reads a key, but not its value once more if that is `known`.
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

/** The bytes of a value, as a browser sends or saves them. @param {Content} content */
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
 * Sets a key, or deletes it, if it has this revision; 0: if it does not exist.
 * @param {string} key @param {Content | null} content @param {number} revision @returns {Promise<Answer>}
 */
export async function set(key, content, revision) {
  if (isChangedByBrowsers(key)) throw new Error('Browsers change names with . or .. as a part. Use balsa put or balsa delete for this key.');
  /** @type {Record<string, string>} */
  const headers = revision ? { 'If-Match': `"${revision}"` } : { 'If-None-Match': '*' };
  if (!content) return write(`v1/kv/${path(key)}`, { method: 'DELETE', headers });
  if (content.type !== null && NOT_BY_PUT.test(content.type)) return setByTransaction(key, content, revision);
  headers['Content-Type'] = content.type ?? 'application/json';
  const body = content.type ? blob(content) : `{"value":${content.text}}`;
  return write(`v1/kv/${path(key)}${revision ? '?lease=keep' : ''}`, { method: 'PUT', headers, body });
}

/** Sets a key to what it was once, whatever it is now. @param {string} key @param {Content} content */
export const putBack = async (key, content) => set(key, content, (await read(key, '')).item?.revision ?? 0);

/** Creates keys, but none that somebody else has created meanwhile. What is too large for one transaction, or meets such a key, is halved.
 * @param {{ key: string, put: string }[]} keys @returns {Promise<number>} */
async function create(keys) {
  const conditions = keys.map(({ key }) => `{"key":${key},"exists":false}`), then = keys.map(({ put }) => put);
  const done = await write('v1/txn', { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: `{"if":[${conditions}],"then":[${then}]}` });
  if (done.status === 200 && JSON.parse(done.text).succeeded) return keys.length;
  if (keys.length > 1) return await create(keys.slice(0, keys.length / 2)) + await create(keys.slice(keys.length / 2));
  if (done.status === 200) return 0;
  throw failed(done);
}

/** Brings back the keys that a folder had at a revision, except those that ended with a lease. @param {string} prefix @param {number} revision */
export async function bringBack(prefix, revision) {
  let cursor = '', number = 0;
  do {
    const answer = await ask(`v1/kv?${new URLSearchParams({ prefix, revision: String(revision), limit: '128', ...(cursor && { cursor }) })}`);
    if (answer.status !== 200) throw failed(answer);
    const members = Object.fromEntries(parts(answer.text));
    const keys = parts(members.items).flatMap(([, one]) => {
      const { key, key_base64, lease } = Object.fromEntries(parts(one));
      if (key_base64) throw new Error(`The key ${key} is not UTF-8, so the console cannot bring it back. Use etcdctl for it.`);
      return lease ? [] : [{ key, put: putOperation(JSON.parse(key), item(one)) }];
    });
    if (keys.length) number += await create(keys);
    cursor = members.more === 'true' ? JSON.parse(members.cursor) : '';
  } while (cursor);
  return number;
}
