/** The keys that have changed in a mirror since a reader last looked. */

import { isDeepStrictEqual } from 'node:util';

export class Unseen {
  /** Each key, with whether it existed when the reader last looked. */
  #keys = new Map<string, boolean>();

  get isEmpty(): boolean {
    return this.#keys.size === 0;
  }

  /** Adds a change. A key that was created and deleted unseen is forgotten, so an idle reader takes bounded memory. */
  add(key: string, existed: boolean, exists: boolean): void {
    const wasSeen = this.#keys.get(key) ?? existed;
    if (wasSeen || exists) this.#keys.set(key, wasSeen);
    else this.#keys.delete(key);
  }

  /** Adds the differences between two whole states. */
  addAll(old: Map<string, unknown>, current: Map<string, unknown>): void {
    for (const key of old.keys()) if (!current.has(key)) this.add(key, true, false);
    for (const [key, value] of current) if (!isDeepStrictEqual(old.get(key), value)) this.add(key, old.has(key), true);
  }

  take(): Set<string> {
    const keys = new Set(this.#keys.keys());
    this.#keys = new Map();
    return keys;
  }
}
