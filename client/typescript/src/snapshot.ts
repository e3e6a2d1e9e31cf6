/** Immutable states of a mirror. Each is a plain `Map`, because programs clone, compare and serialize them. */

import { types } from 'node:util';

/** The values of a mirror at one revision, by their keys without the prefix. It is frozen with its values, except for bytes. */
export type Snapshot<T = unknown> = ReadonlyMap<string, T> & { readonly revision: number };

const READ_ONLY = {
  value() {
    throw new TypeError('a snapshot cannot be modified; copy it with `new Map(snapshot)`');
  },
};

/** Copies the entries into a new snapshot. */
export function snapshotOf<T>(entries: Iterable<[string, T]>, revision: number): Snapshot<T> {
  const snapshot = Object.assign(new Map<string, T>(), { revision });
  for (const [key, value] of entries) snapshot.set(key, forReader(value));
  return Object.freeze(Object.defineProperties(snapshot, { set: READ_ONLY, delete: READ_ONLY, clear: READ_ONLY }));
}

/** Returns a value through which a reader cannot change the mirror: the frozen original, or a copy of bytes. */
export function forReader<T>(value: T): T {
  if (typeof value !== 'object' || value === null) return value;
  if (types.isUint8Array(value)) return Uint8Array.prototype.slice.call(value) as T;

  for (const pending: unknown[] = [value]; pending.length;) {
    const part = pending.pop();
    if (isContainer(part) && !Object.isFrozen(part)) for (const child of Object.values(Object.freeze(part))) pending.push(child);
  }
  return value;
}

/** Copies the arrays and plain objects in a caller's value, so that freezing does not affect them. */
export function copyOf<T>(value: T): T {
  if (!isContainer(value)) return value;
  const copy = Array.isArray(value)
    ? value.map(copyOf)
    : Object.fromEntries(Object.entries(value).map(([key, part]) => [key, copyOf(part)]));
  return copy as T;
}

/** Returns whether a value is an array or a plain object, even one from another realm, as under Jest. */
function isContainer(value: unknown): value is object {
  if (typeof value !== 'object' || value === null) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  return Array.isArray(value) || prototype === null || Object.getPrototypeOf(prototype) === null;
}
