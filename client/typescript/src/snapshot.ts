/** Immutable states of a mirror. A large one shares most of its memory with the one before, so that a change copies little. */

/** Up to this size, a snapshot is a plain `Map`, which is cheap to copy. */
const PLAIN_SIZE_MAX = 2_000;
const SHARDS = 1_024;

/** The values of a mirror at one revision, by their keys without the prefix. Values are shared, so do not modify them. */
export type Snapshot<T = unknown> = ReadonlyMap<string, T> & { readonly revision: number };

/** Returns the state after some changes. The value `undefined` deletes a key. */
export function changed<T>(
  before: ReadonlyMap<string, T>,
  changes: Iterable<[string, T | undefined]>,
  revision: number,
): Snapshot<T> {
  if (before instanceof Sharded) return new Sharded<T>(before as Sharded<T>, changes, revision);
  const copy = new Map(before);
  for (const [key, value] of changes) apply(copy, key, value);
  return copy.size > PLAIN_SIZE_MAX ? new Sharded<T>(undefined, copy, revision) : Object.assign(copy, { revision });
}

/** Splits a snapshot into small parts, in no order. */
export function partsOf<T>(snapshot: Snapshot<T>): ReadonlyMap<string, T>[] {
  return snapshot instanceof Sharded ? (snapshot as Sharded<T>).parts() : [snapshot];
}

function apply<T>(map: Map<string, T>, key: string, value: T | undefined): void {
  if (value === undefined) map.delete(key);
  else map.set(key, value);
}

function shardOf(key: string): number {
  let hash = 0;
  for (let at = 0; at < key.length; at++) hash = (Math.imul(hash, 31) + key.charCodeAt(at)) >>> 0;
  return hash % SHARDS;
}

class Sharded<T> implements ReadonlyMap<string, T> {
  readonly size: number;
  readonly #shards: Map<string, T>[];
  /** As a property, this also makes `structuredClone` fail instead of returning no values. */
  readonly parts = (): Map<string, T>[] => this.#shards;
  #sorted: Map<string, T> | undefined;

  constructor(
    before: Sharded<T> | undefined,
    changes: Iterable<[string, T | undefined]>,
    readonly revision: number,
  ) {
    const shared = before ? before.#shards : Array.from({ length: SHARDS }, () => new Map<string, T>());
    this.#shards = [...shared];
    for (const [key, value] of changes) {
      const index = shardOf(key);
      if (this.#shards[index] === shared[index]) this.#shards[index] = new Map(shared[index]);
      apply(this.#shards[index]!, key, value);
    }
    this.size = this.#shards.reduce((sum, shard) => sum + shard.size, 0);
  }

  get(key: string): T | undefined {
    return this.#shards[shardOf(String(key))]!.get(key);
  }

  has(key: string): boolean {
    return this.get(key) !== undefined;
  }

  forEach(visit: (value: T, key: string, map: ReadonlyMap<string, T>) => void, self?: unknown): void {
    for (const [key, value] of this) visit.call(self, value, key, this);
  }

  entries(): MapIterator<[string, T]> {
    return this.#whole().entries();
  }

  keys(): MapIterator<string> {
    return this.#whole().keys();
  }

  values(): MapIterator<T> {
    return this.#whole().values();
  }

  [Symbol.iterator](): MapIterator<[string, T]> {
    return this.entries();
  }

  #whole(): Map<string, T> {
    return (this.#sorted ??= new Map(
      this.#shards.flatMap(shard => [...shard]).sort((one, other) => (one[0] < other[0] ? -1 : 1)),
    ));
  }
}
