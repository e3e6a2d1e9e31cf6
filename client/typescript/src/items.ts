/** Keys and values, and their encoding in requests and responses. */

import { randomUUID } from 'node:crypto';
import { types } from 'node:util';

/** Marks a string that `encode` turns into an integer. */
const INTEGER = randomUUID();
const INTEGERS = new RegExp(`"${INTEGER}(-?\\d+)"`, 'g');
const BYTES = 'application/octet-stream';
const TEXT_TYPES = /^text\/|json|xml|yaml|toml|javascript|charset=/i;

/** A key with its value, which is parsed JSON. A value with a `contentType` is a string or a `Uint8Array` instead. */
export interface Item<T = unknown> {
  key: string;
  value: T;
  revision: number;
  createRevision: number;
  version: number;
  lease?: number;
  contentType?: string;
}

export interface WireItem {
  key: string;
  key_base64?: string;
  value?: unknown;
  value_base64?: string;
  content_type?: string;
  revision: number;
  create_revision: number;
  version: number;
  lease?: number;
  ttl_ms?: number;
}

/** Returns an item's key. etcd clients can write keys that are not UTF-8, whose bytes above 127 become lone surrogates. */
export function keyOf({ key, key_base64 }: WireItem): string {
  if (key_base64 === undefined) return key;
  const valid = key.slice(0, key.indexOf('\ufffd'));
  const rest = Buffer.from(key_base64, 'base64').subarray(Buffer.byteLength(valid));
  return valid + String.fromCharCode(...Array.from(rest, byte => (byte < 128 ? byte : 0xdc00 + byte)));
}

export function parseItem<T>(data: WireItem): Item<T> {
  let { value } = data;
  if (data.value_base64 !== undefined) value = new Uint8Array(Buffer.from(data.value_base64, 'base64'));
  else if (data.content_type && !TEXT_TYPES.test(data.content_type)) value = new TextEncoder().encode(value as string);
  const item: Item<T> = {
    key: keyOf(data),
    value: value as T,
    revision: data.revision,
    createRevision: data.create_revision,
    version: data.version,
  };
  if (data.lease !== undefined) item.lease = data.lease;
  if (data.content_type !== undefined) item.contentType = data.content_type;
  return item;
}

/** @internal Returns the bytes and the content type to store, or `undefined` if the value is stored as JSON. */
export function rawValue(value: unknown, contentType?: string): { bytes: Buffer; contentType: string } | undefined {
  if (contentType && !/^[!-~]([ -~]*[!-~])?$/.test(contentType))
    throw new TypeError(`${JSON.stringify(contentType)} is not a content type`);
  if (/^application\/json\s*(;|$)/i.test(contentType ?? ''))
    throw new TypeError('values are JSON by default, so pass the parsed value without a content type');
  if (types.isArrayBuffer(value)) value = new Uint8Array(value);
  if (types.isUint8Array(value)) return { bytes: Buffer.from(value), contentType: contentType ?? BYTES };
  if (contentType === undefined) return undefined;
  if (typeof value !== 'string')
    throw new TypeError(`a value with the content type "${contentType}" must be a string or a Uint8Array`);
  return { bytes: Buffer.from(value), contentType };
}

/** Encodes JSON, and rejects the values that `JSON.stringify` would silently change or drop. */
export function encode(data: unknown): string {
  return JSON.stringify(data, (name, value: unknown) => {
    const isOpaque = typeof value === 'object' && !/^\[object (Object|Array|Null)]$/.test(Object.prototype.toString.call(value));
    const isLost = isOpaque || (typeof value === 'number' && !Number.isFinite(value));
    if (isLost) throw new TypeError(`"${name}" cannot be stored as JSON`);
    return value;
  }).replace(INTEGERS, '$1');
}

/** Returns what `encode` writes as this integer, without rounding. */
export const exactInteger = (value: bigint): string => `${INTEGER}${value}`;

/** Returns the lease in an item's JSON, whose last members describe it. etcd's clients choose IDs that a number cannot hold. */
export function exactLease(text: string): bigint | undefined {
  const digits = /"lease":(-?\d+)[^{}]*}\s*$/.exec(text.slice(-200))?.[1];
  return digits === undefined ? undefined : BigInt(digits);
}

/** Rejects a value with an integer that may have been rounded when it was parsed. */
export function checkExact(value: unknown): void {
  if (typeof value === 'number' && Number.isInteger(value) && !Number.isSafeInteger(value)) {
    throw new RangeError(`${value} may have been rounded, because it is above 2^53; store such numbers as strings`);
  }
  if (typeof value === 'object' && value !== null && !ArrayBuffer.isView(value)) Object.values(value).forEach(checkExact);
}

export function checkValue(value: unknown): unknown {
  if (value === undefined || typeof value === 'function') throw new TypeError(`a value cannot be ${typeof value}`);
  return value;
}

/** Returns the URL path of a key or a lock. */
export function pathOf(route: string, name: string): string {
  if (typeof name !== 'string' || ['', '.', '..'].includes(name))
    throw new TypeError(`"${name}" cannot be the name of a key or a lock`);
  return `/v1/${route}/${encodeURIComponent(name)}`;
}

export const duration = (ms: number): string => `${Math.round(ms)}ms`;
