/** Mirrors: local copies of the keys with a prefix, which stay current in the background. */

import { EventEmitter, once } from 'node:events';
import { ClusterChanged, Compacted, NotApplied } from './errors.js';
import { readRange } from './ranges.js';
import { Resource } from './resource.js';
import { Moment, sleep } from './time.js';
import type { Transport } from './transport.js';
import { type Change, Stream } from './watch.js';

const RETRY_PAUSE_MS = 500;

/** The values of a mirror at one revision, by their keys without the prefix. Values are shared, so do not modify them. */
export type Snapshot<T = unknown> = ReadonlyMap<string, T> & { readonly revision: number };

/**
 * The values under a prefix, by their keys without it. It survives compaction and restores, and keeps its last state during an
 * outage. Reads without an `await` between them see one revision. `for await` yields the current snapshot, and then each newer one.
 */
export class Mirror<T = unknown> extends Resource implements Iterable<[string, T]>, AsyncIterable<Snapshot<T>> {
  /** The reason why the mirror cannot follow the cluster at present. */
  error: Error | undefined;
  readonly #transport: Transport;
  readonly #events = new EventEmitter().setMaxListeners(0);
  #state = Object.assign(new Map<string, T>(), { revision: 0 });
  /** Whether a caller has `#state`, so that the next change must copy it. */
  #isShared = false;
  #confirmed = new Moment();
  #stream: Stream<T> | undefined;

  constructor(transport: Transport, readonly prefix: string) {
    super();
    this.#transport = transport;
  }

  /** A revision at which the cluster had exactly these values. */
  get revision(): number {
    return this.#state.revision;
  }

  /** The time since the cluster last confirmed that the mirror was current. A healthy cluster does so every 5 s. */
  get stalenessMs(): number {
    return this.#confirmed.elapsedMs;
  }

  get size(): number {
    return this.#state.size;
  }

  get(key: string): T | undefined {
    return this.#state.get(key);
  }

  has(key: string): boolean {
    return this.#state.has(key);
  }

  snapshot(): Snapshot<T> {
    this.#isShared = true;
    return this.#state;
  }

  [Symbol.iterator](): Iterator<[string, T]> {
    return this.snapshot().entries();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Snapshot<T>, void> {
    for (let seen; !this.closing.aborted; ) {
      if (seen === this.#state) await once(this.#events, 'change');
      else yield (seen = this.snapshot());
    }
  }

  /** @internal */
  async start(): Promise<void> {
    await this.#load();
    void this.#follow();
  }

  protected release(): Promise<void> {
    this.error = new Error('the mirror is closed');
    this.#stream?.disconnect();
    this.#events.emit('change');
    return Promise.resolve();
  }

  async #load(): Promise<void> {
    const started = new Moment(), keys = { prefix: this.prefix };
    const { items, revision, cluster } = await readRange<T>(this.#transport, keys, this.closing);
    const expected = this.#transport.settings.expectedCluster ?? cluster;
    if (cluster !== expected) throw new NotApplied(`the endpoints belong to cluster ${cluster}, not ${expected}; after a restore, accept it and restart`);
    this.#state = Object.assign(new Map(items.map(item => [item.key.slice(this.prefix.length), item.value])), { revision });
    [this.#isShared, this.#confirmed] = [false, started];
    this.#stream = new Stream(this.#transport, keys, this.closing, revision, cluster);
    this.#events.emit('change');
  }

  async #follow(): Promise<void> {
    while (!this.closing.aborted) {
      try {
        if (this.#stream) this.#apply(await this.#stream.read());
        else await this.#load();
        [this.#confirmed, this.error] = [this.#stream?.confirmed ?? this.#confirmed, undefined];
      } catch (error) {
        if (error instanceof Compacted || error instanceof ClusterChanged) this.#stream = undefined;
        else if (!this.closing.aborted) {
          this.error = error as Error;
          await sleep(RETRY_PAUSE_MS, this.closing);
        }
      }
    }
    this.#stream?.disconnect();
  }

  #apply(changes: Change<T>[]): void {
    if (changes.length === 0) return;
    if (this.#isShared) [this.#state, this.#isShared] = [Object.assign(new Map(this.#state), { revision: 0 }), false];
    for (const { key, item, revision } of changes) {
      if (item) this.#state.set(key.slice(this.prefix.length), item.value);
      else this.#state.delete(key.slice(this.prefix.length));
      this.#state.revision = revision;
    }
    this.#events.emit('change');
  }
}
