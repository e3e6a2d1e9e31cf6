/** Reads keys and their history. */
import { withQuery } from './api.js';
import { timestamp } from './format.js';
import { parts } from './json.js';

/** @typedef {import('./rights.js').Scope} Scope */
/** A loader's reader, or an action. @typedef {{ text: (target: string) => Promise<string> }} Source */
/** A value. `type`: null for JSON, empty for a value of the etcd API; `text`: JSON, or text of this type; `base64`: a value that is not UTF-8.
 * @typedef {{ text: string | null, base64?: string | null, type: string | null }} Content */
/** A key's state at one revision. @typedef {Content & { revision: number, version: number, bytes: number, lease?: string }} Item */
/** @typedef {{ revision: number, time_ms?: number, author?: string, put: number, deleted: number, keys: string[] }} Summary */
/** The newest revisions of a history. `compacted` is the revision up to which the history is gone, or 0. @template T @typedef {import('./loader.js').Listing<T> & { compacted: number }} History */

/** Returns the parameters that select a scope in `GET /v1/kv`. @param {Scope} scope */
export const range = ({ name, isKey }) => (isKey ? { start: name, end: `${name}\0` } : { prefix: name });
/** Returns the parameters that select a scope in the history and in an undo. @param {Scope} scope */
export const selector = ({ name, isKey }) => (isKey ? { key: name } : { prefix: name });

/** Returns whether two values have the same bytes and type. A missing key is null. @param {Content | null} a @param {Content | null} b */
export const isSameContent = (a, b) => a?.text === b?.text && a?.type === b?.type && (a?.base64 ?? null) === (b?.base64 ?? null);

/** Returns a value's bytes, for upload or download. @param {Content} content */
export const bytesOf = ({ text, base64 }) => (base64 ? Uint8Array.from(atob(base64), byte => byte.charCodeAt(0)) : new TextEncoder().encode(text ?? ''));

/** Returns the exact JSON text of each item's fields in a range response. Parsing would reformat numbers. @param {string} json @returns {Record<string, string>[]} */
export const rawItems = json => parts(Object.fromEntries(parts(json)).items).map(([, item]) => Object.fromEntries(parts(item)));

/** @param {Record<string, string>} fields @returns {Item} */
function toItem(fields) {
  const type = fields.content_type ? JSON.parse(fields.content_type) : null;
  const base64 = fields.value_base64 ? JSON.parse(fields.value_base64) : null;
  let text = fields.value ?? null;
  if (text !== null && type !== null) text = JSON.parse(text);

  const content = { text, base64, type };
  // The lease ID stays a string, because it may need 64 bits.
  return { ...content, revision: Number(fields.revision), version: Number(fields.version), bytes: bytesOf(content).length, lease: fields.lease };
}

/**
 * Reads a key, and the store's revision at the read. Skips the value if the key has not changed since `known`.
 * @param {Source} source @param {string} key @param {{ at?: string | number, known?: Item | null }} [options]
 * @returns {Promise<{ item: Item | null, revision: number }>}
 */
export async function readKey(source, key, { at, known } = {}) {
  const target = withQuery('v1/kv', { ...range({ name: key, isKey: true }), revision: at });
  if (known) {
    const { items, revision } = JSON.parse(await source.text(withQuery(target, { keys_only: true })));
    if (items[0]?.revision === known.revision) return { item: known, revision };
  }

  const json = await source.text(target);
  const [fields] = rawItems(json);
  return { item: fields ? toItem(fields) : null, revision: JSON.parse(json).revision };
}

/** Reads a key at a past revision. @param {Source} source @param {string} key @param {number} revision */
export const readPast = async (source, key, revision) => (revision ? (await readKey(source, key, { at: revision })).item : null);

/** Reads up to `wanted` revisions, newest first. @param {Source} source @param {Record<string, string | number | undefined>} query @param {number} wanted @returns {Promise<History<Summary>>} */
export async function readHistory(source, query, wanted) {
  const PAGE_MAX = 1_000;
  /** @type {Summary[]} */
  const items = [];
  for (let { until } = query; ;) {
    const page = JSON.parse(await source.text(withQuery('v1/history', { ...query, until, limit: Math.min(PAGE_MAX, wanted - items.length) })));
    items.push(...page.revisions);
    if (!page.next || items.length >= wanted) return { items, more: Boolean(page.next), compacted: page.compacted ?? 0 };
    until = page.next;
  }
}

/** Reads the time and the author of an item's write, unless it is compacted. @param {Source} source @param {string} key @param {Item} item @returns {Promise<Summary | undefined>} */
export async function readWrite(source, key, { revision }) {
  try {
    return (await readHistory(source, { key, since: revision - 1, until: revision }, 1)).items[0];
  } catch (error) {
    if (/** @type {import('./api.js').RequestError} */ (error).code !== 'compacted') throw error;
  }
}

/** Formats a revision's time and author. @param {Summary} [summary] */
export const when = summary => (summary?.time_ms === undefined ? 'unknown' : `${timestamp(summary.time_ms)} by ${summary.author}`);
