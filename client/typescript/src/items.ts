/** Keys and values, and their encoding in requests and responses. */

const BYTES = 'application/octet-stream';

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
  else if (data.content_type === BYTES) value = new TextEncoder().encode(value as string);
  const item: Item<T> = { key: keyOf(data), value: value as T, revision: data.revision, createRevision: data.create_revision, version: data.version };
  if (data.lease !== undefined) item.lease = data.lease;
  if (data.content_type !== undefined) item.contentType = data.content_type;
  return item;
}

/** Returns the bytes and the content type to store, or `undefined` if the value is stored as JSON. */
export function rawValue(value: unknown, contentType?: string): { bytes: Buffer; contentType: string } | undefined {
  if (value instanceof Uint8Array) return { bytes: Buffer.from(value), contentType: contentType ?? BYTES };
  if (contentType === undefined) return undefined;
  if (typeof value !== 'string') throw new TypeError(`a value with the content type "${contentType}" must be a string or a Uint8Array`);
  return { bytes: Buffer.from(value), contentType };
}

/** Encodes JSON, and rejects the values that `JSON.stringify` would silently change or drop. */
export function encode(data: unknown): string {
  return JSON.stringify(data, (name, value: unknown) => {
    const isLost = (typeof value === 'number' && !Number.isFinite(value)) || value instanceof Map || value instanceof Set || value instanceof Promise;
    if (isLost) throw new TypeError(`"${name}" cannot be stored as JSON`);
    return value;
  });
}

export function checkValue(value: unknown): unknown {
  if (value === undefined || typeof value === 'function') throw new TypeError(`a value cannot be ${typeof value}`);
  return value;
}

/** Returns the URL path of a key or a lock. */
export function pathOf(route: string, name: string): string {
  if (typeof name !== 'string' || ['', '.', '..'].includes(name)) throw new TypeError(`"${name}" cannot be the name of a key or a lock`);
  return `/v1/${route}/${encodeURIComponent(name)}`;
}

export const duration = (ms: number): string => `${Math.round(ms)}ms`;
