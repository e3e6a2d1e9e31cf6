/** Mirrors: local copies of the keys with a prefix, which stay current in the background. */

import { EventEmitter, once } from 'node:events';
import { types } from 'node:util';
import { CacheFile, type Saved } from './cache.js';
import { Unseen } from './changes.js';
import { BalsaError, ClusterChanged, Compacted, Unavailable } from './errors.js';
import { checkOptions } from './options.js';
import { readRange } from './ranges.js';
import { Resource } from './resource.js';
import { Retries } from './retries.js';
import { type Snapshot, copyOf, forReader, snapshotOf } from './snapshot.js';
import { Moment, TIMER_MAX_MS, sleep } from './time.js';
import type { Call, Transport } from './transport.js';
import { Stream } from './watch.js';

/** How long the mirror waits for a silent cluster, if it has a state to show meanwhile. */
const PATIENCE_MS = 2_000;
const SAVE_PAUSE_MS = 1_000;

export interface MirrorOptions<T = unknown> {
  /** The values with which the mirror starts if the cluster is down, and there is no cache. */
  fallback?: Record<string, T> | ReadonlyMap<string, T> | undefined;
  /** A file in which the mirror saves its state, to start from it if the cluster is down. */
  cacheFile?: string | undefined;
}

export interface ChangesOptions {
  /** Yields an empty set after this time without a change. */
  timeoutMs?: number | undefined;
  /** Ends the iteration. */
  signal?: AbortSignal | undefined;
}

/**
 * The values under a prefix, by their keys without it. It survives compaction and restores, and keeps its last state during an
 * outage, or if an unrelated cluster replaces its own. Values are frozen. Reads without an `await` between them see one revision.
 *
 * `for await` yields the current snapshot, and then each newer one. For a large mirror, `changes` is cheaper.
 */
export class Mirror<T = unknown> extends Resource implements Iterable<[string, T]>, AsyncIterable<Snapshot<T>> {
  /** The reason why the mirror cannot follow the cluster at present. */
  error: Error | undefined;
  readonly #transport: Transport;
  readonly #events = new EventEmitter().setMaxListeners(0);
  readonly #fallback: Saved<T> | undefined;
  readonly #cache: CacheFile | undefined;
  readonly #retries: Retries;
  /** Changed in place, and never given to a caller. */
  #values = new Map<string, T>();
  #revision = 0;
  /** Counts the changes of the values. */
  #version = 0;
  readonly #readers = new Set<Unseen>();
  /** The copy of the current values, once one was requested. */
  #snapshot: Snapshot<T> | undefined;
  #cluster: string | null = null;
  /** A moment at which the cluster had no change that the state lacks. */
  #confirmed: Moment | undefined;
  /** What `#confirmed` becomes when the stream reaches the revision. */
  #target: { revision: number; asked: Moment } | undefined;
  #stream: Stream<T> | undefined;
  #isSaved = true;
  #saving = Promise.resolve();

  /** @internal */
  constructor(
    transport: Transport,
    readonly prefix: string,
    { fallback, cacheFile }: MirrorOptions<T>,
  ) {
    super();
    this.#transport = transport;
    this.#retries = new Retries(`the mirror of "${prefix}" keeps its last state`, `the mirror of "${prefix}" is updated again`);
    if (fallback) {
      const entries = Symbol.iterator in fallback ? [...fallback] : Object.entries(fallback);
      const defined = entries.filter(([, value]) => value !== undefined);
      this.#fallback = { values: new Map(defined.map(([key, value]) => [key, copyOf(value)])), revision: 0 };
    }
    this.#cache = cacheFile === undefined ? undefined : new CacheFile(cacheFile, prefix);
  }

  /** A revision at which the cluster had exactly these values, or 0 for the fallback. */
  get revision(): number {
    return this.#revision;
  }

  /** The mirror has every change that is older than this. It is infinite until the cluster was reached. */
  get stalenessMs(): number {
    return this.#confirmed?.elapsedMs ?? Infinity;
  }

  get size(): number {
    return this.#values.size;
  }

  get(key: string): T | undefined {
    return forReader(this.#values.get(key));
  }

  has(key: string): boolean {
    return this.#values.has(key);
  }

  /** Returns the current values as a `Map` that never changes. Unless some are bytes, they are copied once per revision at most. */
  snapshot(): Snapshot<T> {
    if (this.#snapshot) return this.#snapshot;
    const snapshot = snapshotOf(this.#values, this.#revision);

    // Bytes cannot be frozen, so each reader needs its own.
    for (const value of snapshot.values()) if (types.isUint8Array(value)) return snapshot;
    return (this.#snapshot = snapshot);
  }

  /** Yields all keys, and then those that were set or deleted since the previous set. Ends when the mirror is closed. */
  changes(options: ChangesOptions = {}): AsyncGenerator<Set<string>, void> {
    checkOptions('changes', options, ['timeoutMs', 'signal']);
    return this.#changes(options);
  }

  [Symbol.iterator](): Iterator<[string, T]> {
    return this.snapshot().entries();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Snapshot<T>, void> {
    for (let seen; !this.closing.aborted;) {
      if (seen === this.#version) await once(this.#events, 'change');
      else {
        seen = this.#version;
        yield this.snapshot();
      }
    }
  }

  /** @internal */
  async start(): Promise<void> {
    const cached = await this.#cache?.read<T>(this.#transport.settings.expectedCluster);
    const atHand = cached ?? this.#fallback;
    if (atHand) {
      [this.#values, this.#revision] = [atHand.values, atHand.revision];
      await this.#startPatiently();
    } else {
      await this.#load();
      void this.#follow();
    }
    if (!this.#cache) return;

    // If the cluster is down, the client must not go on with an empty replacement.
    this.#transport.lineage.startWith(this.#cache.lineage.clusters);
    await this.#save();
    void this.#keepSaved();
  }

  protected release(): Promise<void> {
    this.error = new Error('the mirror is closed');
    this.#dropStream();
    this.#events.emit('change');
    return this.#save();
  }

  async *#changes({ timeoutMs = Infinity, signal }: ChangesOptions): AsyncGenerator<Set<string>, void> {
    const unseen = new Unseen();
    const isOver = () => this.closing.aborted || signal?.aborted;
    this.#readers.add(unseen);
    try {
      for (let keys = new Set(this.#values.keys()); !isOver(); keys = unseen.take()) {
        yield keys;
        const end = performance.now() + timeoutMs;
        while (unseen.isEmpty && !isOver() && performance.now() < end) await this.#nextEvent(end - performance.now(), signal);
      }
    } finally {
      this.#readers.delete(unseen);
    }
  }

  /** Waits until the mirror changes or closes, the time has passed, or the signal is aborted. */
  #nextEvent(timeoutMs: number, signal: AbortSignal | undefined): Promise<void> {
    return new Promise(resolve => {
      const done = () => {
        clearTimeout(timer);
        this.#events.off('change', done);
        signal?.removeEventListener('abort', done);
        resolve();
      };
      const timer = timeoutMs < Infinity ? setTimeout(done, Math.min(timeoutMs, TIMER_MAX_MS)) : undefined;
      this.#events.on('change', done);
      signal?.addEventListener('abort', done);
    });
  }

  /** Waits until the first read has ended, or has made no progress for a while. */
  async #startPatiently(): Promise<void> {
    await new Promise<void>(resolve => {
      const timer = setTimeout(() => {
        this.error = new Unavailable(`the cluster has not responded within ${PATIENCE_MS} ms`);
        resolve();
      }, PATIENCE_MS);
      void this.#load(() => timer.refresh())
        .catch((error: Error) => (this.error = error))
        .then(() => {
          clearTimeout(timer);
          resolve();
          return this.#follow();
        });
    });
    if (this.error instanceof Unavailable) this.#retries.failed(this.error);
    else if (this.error) throw this.error;
  }

  async #load(onPage?: () => void): Promise<void> {
    const started = new Moment();
    const query = { prefix: this.prefix };
    const { items, revision, cluster } = await readRange<T>(
      this.#transport,
      { query, signal: this.closing, lane: 'upkeep' },
      Infinity,
      onPage,
    );
    if (cluster) await this.#cache?.follow(cluster, () => this.#transport.identity(this.closing));
    this.closing.throwIfAborted();

    [this.#cluster, this.#confirmed, this.#target, this.error] = [cluster, started, undefined, undefined];
    this.#stream = new Stream(this.#transport, query, this.closing, revision, cluster);
    const values = new Map(items.map(item => [item.key.slice(this.prefix.length), item.value]));
    for (const unseen of this.#readers) unseen.addAll(this.#values, values);
    this.#values = values;
    this.#publish(revision);
    this.#retries.succeeded();
  }

  async #follow(): Promise<void> {
    while (!this.closing.aborted) {
      try {
        await (this.#stream ? this.#receive(this.#stream) : this.#load());
      } catch (error) {
        if (this.#stream && (error instanceof Compacted || error instanceof ClusterChanged)) this.#dropStream();
        else if (!this.closing.aborted) {
          if (!(error instanceof BalsaError)) this.#dropStream(); // the state may have missed a change
          this.error = error as Error;
          this.#retries.failed(error);
          await sleep(this.#retries.pauseMs, this.closing);
        }
      }
    }
  }

  #dropStream(): void {
    this.#stream?.disconnect();
    this.#stream = undefined;
  }

  async #receive(stream: Stream<T>): Promise<void> {
    const { heartbeats } = stream;
    const changes = await stream.read();
    this.closing.throwIfAborted();

    for (const { key, item } of changes) {
      const name = key.slice(this.prefix.length);
      for (const unseen of this.#readers) unseen.add(name, this.#values.has(name), item !== undefined);
      if (item) this.#values.set(name, item.value);
      else this.#values.delete(name);
    }
    const last = changes.at(-1);
    if (last) this.#publish(last.revision);

    if (last || stream.heartbeats > heartbeats) {
      this.error = undefined;
      this.#retries.succeeded();
    }
    this.#confirm(stream.revision!);
    // A heartbeat proves nothing about the present, because it may have waited in a buffer. The response to a request does.
    if (stream.heartbeats === heartbeats || this.#target) return;
    try {
      const asked = new Moment();
      this.#target = { asked, revision: await this.#lastChange(stream.revision!) };
      this.#confirm(stream.revision!);
    } catch (error) {
      if (!(error instanceof Unavailable)) throw error;
    }
  }

  #confirm(revision: number): void {
    if (this.#target && revision >= this.#target.revision) [this.#confirmed, this.#target] = [this.#target.asked, undefined];
  }

  /** Returns a revision after which the keys have not changed. */
  async #lastChange(since: number): Promise<number> {
    const query = { since, prefix: this.prefix, limit: 1 };
    const call: Call = { kind: 'read', method: 'GET', path: '/v1/history', query, lane: 'upkeep', signal: this.closing };
    const { data, cluster, response } = await this.#transport.send(call);
    if (cluster !== this.#cluster) throw new ClusterChanged('the endpoints now belong to another cluster');

    const { revisions, next, compacted } = data as { revisions: { revision: number }[]; next?: number; compacted?: number };
    return revisions[0]?.revision ?? (!next && !compacted ? since : Number(response.headers['balsa-revision']));
  }

  /** Announces that the values have changed. */
  #publish(revision: number): void {
    this.#revision = revision;
    this.#version++;
    this.#snapshot = undefined;
    this.#isSaved = false;
    this.#events.emit('change');
  }

  #save(): Promise<void> {
    return (this.#saving = this.#saving.then(async () => {
      if (!this.#cache || this.#isSaved) return;
      const version = this.#version;
      const saved = { values: new Map(this.#values), revision: this.#revision };
      if (await this.#cache.write(saved, this.#cluster)) this.#isSaved = version === this.#version;
    }));
  }

  async #keepSaved(): Promise<void> {
    while (!this.closing.aborted) {
      const started = performance.now();
      await this.#save();
      // A large mirror spends at most a twentieth of the time on saving.
      await sleep(Math.max(SAVE_PAUSE_MS, 20 * (performance.now() - started)), this.closing);
    }
  }
}
