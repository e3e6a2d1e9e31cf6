/** The client and its methods. */

import { BalsaError, Conflict, LeaseLost, NotApplied, OutcomeUnknown, hasCode, messageOf } from './errors.js';
import {
  type Item,
  type WireItem,
  checkExact,
  checkValue,
  duration,
  encode,
  exactLease,
  parseItem,
  pathOf,
  rawValue,
} from './items.js';
import { Candidate } from './leader.js';
import { Lease, leaseId } from './leases.js';
import { type Holder, Lock, SharedLock } from './locks.js';
import { Mirror, type MirrorOptions } from './mirror.js';
import { checkOptions, isSet } from './options.js';
import { Queues } from './queue.js';
import { type Keys, type Range, asRange, countKeys, readKeys, readRange } from './ranges.js';
import { Registration } from './registration.js';
import type { Resource } from './resource.js';
import type { Retries } from './retries.js';
import { type ConnectOptions, Settings } from './settings.js';
import { sleep } from './time.js';
import { type Call, type Reply, Transport, post } from './transport.js';
import { Txn, type TxnResult, type WireTxnResult, parseResult } from './txn.js';
import { Watch } from './watch.js';

interface DeletedBatch {
  deleted: number;
  cursor?: string;
}

const TTL_MS = 10_000;
const CONFLICT_PAUSE_MAX_MS = 100;
/** A slow `change` or a long wait for its turn can use up an update's timeout, although the key is hardly contended. */
const UPDATE_ATTEMPTS_MIN = 20;
const COUNT_OPTIONS = ['prefix', 'start', 'end', 'revision', 'stale', 'signal'] as const;
const RANGE_OPTIONS = [...COUNT_OPTIONS, 'limit', 'cursor', 'descending'] as const;

export interface CallOptions {
  /** Cancels the call, or closes what it has opened. A write that may already have been sent then throws `OutcomeUnknown`. */
  signal?: AbortSignal | undefined;
}

export interface IncrementOptions extends CallOptions {
  /** Deletes the key after this time, unless it expires already. Later calls do not extend the time. */
  ttlMs?: number | undefined;
}

export interface FenceOptions extends CallOptions {
  /** Throws `LockLost` unless this lock is still held. */
  fence?: Lock | undefined;
}

export interface WriteOptions extends FenceOptions {
  /** Throws `Conflict` unless the key has this revision. 0 means that it does not exist. */
  ifRevision?: number | undefined;
}

export interface PutOptions extends WriteOptions {
  /** Deletes the key after this time. */
  ttlMs?: number;
  /** Deletes the key with this lease. */
  lease?: Lease | number;
  /** Stores a string or bytes as they are, with this type. */
  contentType?: string | undefined;
}

export interface ReadOptions extends CallOptions {
  /** Reads the state as it was at this revision. */
  revision?: number;
  /** Reads one node's state. That works without a quorum, but can miss writes, even those of this client. */
  stale?: boolean | undefined;
}

export interface CountOptions extends ReadOptions {
  prefix?: string;
  start?: string;
  /** The first key after the range. */
  end?: string;
}

export interface RangeOptions extends CountOptions {
  limit?: number;
  /** The `cursor` of the previous result, to get the next entries. Repeat the other options. */
  cursor?: string | undefined;
  descending?: boolean | undefined;
}

export interface KeysOptions extends RangeOptions {
  /** Lists one level like a directory: deeper keys appear once as their folder, such as `shop/eu/`. */
  delimiter?: string | undefined;
}

export interface WatchOptions extends CallOptions {
  /** Starts with the first change after this revision. */
  after?: number;
  /** Adds to each change the item that it replaced or deleted. */
  previous?: boolean | undefined;
}

export interface LeaseOptions extends CallOptions {
  /** The time after which it ends if this process dies. */
  ttlMs?: number;
}

export interface HoldOptions extends LeaseOptions {
  /** A lease of this client to share, instead of a new one with `ttlMs`. What shares a lease is lost with it. */
  lease?: Lease | undefined;
}

export interface LockOptions extends HoldOptions {
  /** The time after which the lock is released if this process dies. An outage of this length ends a wait with `LeaseLost`. */
  ttlMs?: number;
  /** Throws `LockBusy` after this time. By default, there is no limit. */
  waitMs?: number;
}

/** Creates a client. It connects when it is first used. */
export function connect(endpoints: ConnectOptions | string | string[] | URL = {}, options: ConnectOptions = {}): Client {
  const isAddress = typeof endpoints === 'string' || Array.isArray(endpoints) || endpoints instanceof URL;
  return new Client(
    isAddress
      ? { ...options, endpoints: String(endpoints) }
      : Object.keys(options).length
        ? { ...endpoints, ...options }
        : endpoints,
  );
}

/** A client of one cluster. */
export class Client implements AsyncDisposable {
  readonly #transport: Transport;
  readonly #resources = new Set<Resource>();
  /** The updates of each contended key. */
  readonly #updates = new Queues(1);
  #isClosing = false;

  constructor(options: ConnectOptions) {
    checkOptions('connect', options, ['endpoints', 'context', 'token', 'tokenFile', 'ca', 'timeoutMs']);
    this.#transport = new Transport(new Settings(options));
  }

  /** Releases the client's locks and leases, and closes its mirrors, watches and connections. */
  async close(): Promise<void> {
    this.#isClosing = true;

    // The work of a leader may still need a shared lease.
    const isShared = (resource: Resource): resource is Lease => resource instanceof Lease && resource.isShared;
    const shared = [...this.#resources].filter(isShared);
    shared.forEach(lease => lease.resign());
    await Promise.all([...this.#resources].filter(resource => !isShared(resource)).map(resource => resource.close()));
    await Promise.all([...this.#resources].map(resource => resource.close()));
    this.#transport.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Returns a key's value, or `undefined` if the key does not exist. */
  async get<T = unknown>(key: string, options: ReadOptions = {}): Promise<T | undefined> {
    return (await this.item<T>(key, options))?.value;
  }

  /** Returns a key's value with its revision, now or as it was at `revision`. */
  async item<T = unknown>(key: string, options: ReadOptions = {}): Promise<Item<T> | undefined> {
    checkOptions('get or item', options, ['revision', 'stale', 'signal']);
    const reply = await this.#read(key, options);
    return reply && parseItem(reply.data as WireItem);
  }

  /** Returns an estimate of the time until a key expires, or `undefined` if the key does not exist or does not expire. */
  async ttlMs(key: string, options: CallOptions = {}): Promise<number | undefined> {
    checkOptions('ttlMs', options, ['signal']);
    const reply = await this.#read(key, { signal: options.signal });
    return (reply?.data as WireItem | undefined)?.ttl_ms;
  }

  /** Returns the items with a prefix or in a range, in key order and at one revision. */
  async range<T = unknown>(keys: string | RangeOptions, options: RangeOptions = {}): Promise<Range<T>> {
    const { query, signal, limit } = rangeRequest('range', keys, options, RANGE_OPTIONS);
    const found = await readRange<T>(this.#transport, { query, signal }, limit);
    return asRange(found.items, found);
  }

  /** Returns the keys of a `range`, without transferring their values. */
  async keys(keys: string | KeysOptions, options: KeysOptions = {}): Promise<Keys> {
    const { query, signal, limit } = rangeRequest('keys', keys, options, [...RANGE_OPTIONS, 'delimiter']);
    return readKeys(this.#transport, { query, signal }, limit);
  }

  /** Returns the number of keys in a `range`, without transferring them. */
  async count(keys: string | CountOptions, options: CountOptions = {}): Promise<number> {
    return countKeys(this.#transport, rangeRequest('count', keys, options, COUNT_OPTIONS));
  }

  /**
   * Sets a key, and returns the revision. A `Uint8Array` is stored as it is, and anything else as JSON. A key that this client has
   * registered or is elected for keeps its lease.
   */
  async put(key: string, value: unknown, options: PutOptions = {}): Promise<number> {
    checkOptions('put', options, ['ifRevision', 'fence', 'signal', 'ttlMs', 'lease', 'contentType']);
    const { ttlMs, lease, fence, contentType } = options;
    if (ttlMs !== undefined && (lease || fence))
      throw new TypeError('ttlMs cannot be combined with lease or fence; use a lease instead');
    const owner = ttlMs === undefined ? this.#transport.keyOwners.get(key) : undefined;
    if (isSet(fence) || owner || contentType === '') {
      const conditions = {
        ifRevision: options.ifRevision,
        signal: options.signal,
        fence: !isSet(fence) && owner instanceof Lock ? owner : fence,
      };
      return (await this.#conditional(new Txn().put(key, value, { contentType, lease }), key, conditions)).revision;
    }
    return this.#put(key, value, options, { ttl: ttlMs === undefined ? undefined : duration(ttlMs), lease: leaseId(lease) });
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: string, options: WriteOptions = {}): Promise<boolean> {
    checkOptions('delete', options, ['ifRevision', 'fence', 'signal']);
    if (isSet(options.fence) || this.#transport.keyOwners.has(key))
      return (await this.#conditional(new Txn().delete(key), key, options)).results[0] === true;
    const call: Call = {
      kind: 'write',
      method: 'DELETE',
      path: pathOf('kv', key),
      headers: precondition(options),
      signal: options.signal,
    };
    return (await this.#transport.json<{ deleted: boolean }>(call)).deleted;
  }

  /** Deletes the keys with a prefix, 1,000 in each revision, and returns their number. The timeout applies to each batch. */
  async deletePrefix(prefix: string, options: CallOptions = {}): Promise<number> {
    checkOptions('deletePrefix', options, ['signal']);
    if (!prefix) throw new TypeError('the prefix is empty');
    return this.#deleteBatches({ prefix }, options.signal);
  }

  /** Deletes the keys from `start` up to but not including `end`, like `deletePrefix`. */
  async deleteRange(start: string, end: string, options: CallOptions = {}): Promise<number> {
    checkOptions('deleteRange', options, ['signal']);
    // An object in place of `end` would become "[object Object]", which is a valid bound.
    if (typeof start !== 'string' || typeof end !== 'string') throw new TypeError('the start and the end must be strings');
    if (!start || !end) throw new TypeError('the start or the end of the range is empty');
    return this.#deleteBatches({ start, end }, options.signal);
  }

  async #deleteBatches(bounds: Call['query'], signal: AbortSignal | undefined): Promise<number> {
    let deleted = 0;
    let cursor: string | undefined;
    try {
      do {
        const query = { ...bounds, one_batch: 'true', cursor };
        const batch: DeletedBatch = await this.#transport.json({
          kind: 'write',
          method: 'DELETE',
          path: '/v1/kv',
          query,
          signal,
        });
        deleted += batch.deleted;
        cursor = batch.cursor;
      } while (cursor);
      return deleted;
    } catch (error) {
      if (deleted === 0) throw error;
      const message = `the deletion stopped after at least ${deleted} keys; repeat it to delete the rest: ${messageOf(error)}`;
      throw new OutcomeUnknown(message, error instanceof BalsaError ? error.code : undefined, error);
    }
  }

  /** Adds to the integer in a key exactly once, and returns the result. A missing key counts as 0. The lease stays. */
  async increment(key: string, by = 1, options: IncrementOptions = {}): Promise<number> {
    checkOptions('increment', options, ['ttlMs', 'signal']);
    if (!Number.isSafeInteger(by)) throw new TypeError('the amount must be a safe integer');

    const { ttlMs, signal } = options;
    const query = { by, ttl: isSet(ttlMs) ? duration(ttlMs) : undefined };
    const headers = this.#fences([key]);
    if (this.#transport.keyOwners.has(key)) headers['balsa-leased-keys'] = encodeURIComponent(key);
    const call: Call = { kind: 'write', method: 'POST', path: pathOf('increment', key), query, headers, signal };
    return (await this.#transport.json<{ value: number }>(call)).value;
  }

  /**
   * Replaces a value with `change(value)` exactly once, and returns the result. `change` runs again if another client writes the key
   * first. The key keeps its content type and its lease.
   *
   * If the client was given a timeout, this throws `Conflict` once that has passed and 20 attempts have failed.
   */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- like `JSON.parse`, so that `n => (n ?? 0) + 1` compiles
  async update<T = any>(key: string, change: (value: T | undefined) => T | Promise<T>, options: FenceOptions = {}): Promise<T> {
    checkOptions('update', options, ['fence', 'signal']);
    const { fence, signal } = options;
    const { timeoutMs, updateTimeoutMs } = this.#transport.settings;
    const deadline = performance.now() + updateTimeoutMs;

    let pause = 0;
    let endTurn: (() => void) | undefined;
    try {
      for (let attempts = 0; attempts < UPDATE_ATTEMPTS_MIN || performance.now() < deadline; attempts++) {
        // After a conflict, this client's updates of the key take turns, so that they do not defeat each other.
        // The wait is limited, because the `change` whose turn it is may be waiting for this update.
        if (attempts > 0 || this.#updates.has(key)) endTurn ??= await this.#updates.enter(key, timeoutMs, signal);

        const started = performance.now();
        const value = await this.#tryUpdate(key, change, { fence, signal });
        if (value !== undefined) return value;

        pause = Math.min(Math.max(2 * pause, performance.now() - started), CONFLICT_PAUSE_MAX_MS);
        await sleep(Math.random() * 2 * pause, signal);
      }
    } finally {
      endTurn?.();
    }
    signal?.throwIfAborted();
    throw new Conflict(`other updates of "${key}" kept coming first until the timeout`, 'precondition_failed');
  }

  /** Runs a transaction. A condition that does not hold is not an error: check `succeeded`. A lost `fence` throws `LockLost`. */
  async txn(txn: Txn, options: FenceOptions = {}): Promise<TxnResult> {
    checkOptions('txn', options, ['fence', 'signal']);
    const { fence, signal } = options;
    const owners = this.#transport.keyOwners;
    const request = isSet(fence) ? txn.fenced(fence) : txn;
    const call = post(
      txn.writes === false ? 'read' : 'write',
      '/v1/txn',
      owners.size ? request.withLeases(owners) : request,
      signal,
    );
    if (owners.size) call.headers = { ...call.headers, ...this.#fences(request.writtenKeys) };
    const result = parseResult(await this.#transport.json<WireTxnResult>(call));
    if (owners.size) request.report(result.succeeded, owners);
    if (fence && !result.succeeded && !(await this.txn(new Txn().ifLock(fence), { signal })).succeeded) throw fence.markLost();
    return result;
  }

  /** Watches the keys with a prefix, or one key, from now on or after a revision. */
  async watch<T = unknown>(keys: string | { key: string }, options: WatchOptions = {}): Promise<Watch<T>> {
    checkOptions('watch', options, ['after', 'previous', 'signal']);
    if (typeof keys !== 'string') checkOptions('the first argument of watch', keys, ['key']);
    const watched = typeof keys === 'string' ? { prefix: keys } : { key: keys.key };
    const query = { ...watched, prev: options.previous ? 'true' : undefined };
    return this.#open(new Watch<T>(this.#transport, query, options.after), options.signal);
  }

  /** Reads the keys with a prefix, and keeps them current in the background. */
  async mirror<T = unknown>(prefix: string, options: CallOptions & MirrorOptions<T> = {}): Promise<Mirror<T>> {
    checkOptions('mirror', options, ['fallback', 'cacheFile', 'signal']);
    if (typeof prefix !== 'string') throw new TypeError('the prefix must be a string');
    return this.#open(new Mirror<T>(this.#transport, prefix, options), options.signal);
  }

  /** Grants a lease, and renews it in the background. Keys, registrations, locks and elections can share it. */
  async lease(options: LeaseOptions = {}): Promise<Lease> {
    checkOptions('lease', options, ['ttlMs', 'signal']);
    return this.#open(new Lease(this.#transport, options.ttlMs ?? TTL_MS), options.signal);
  }

  /**
   * Sets a key that is deleted when the registration is closed, or at most `ttlMs` after this process dies. Throws `Conflict` if the
   * key exists without a lease.
   */
  async register(key: string, value: unknown, options: HoldOptions = {}): Promise<Registration> {
    checkOptions('register', options, ['ttlMs', 'lease', 'signal']);
    const registration = new Registration(this.#transport, key, value, this.#expiry(options), {
      read: signal => this.item(key, { signal }),
      write: (current, conditions, lease) => this.#put(key, current, conditions, { lease: lease.id }),
    });
    return this.#open(registration, options.signal);
  }

  /** Acquires a lock, in order of arrival. `signal` cancels only the wait, because the caller may still be using the lock. */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkOptions('lock', options, ['ttlMs', 'lease', 'waitMs', 'signal']);
    return this.#open(this.#newLock(name, options), options.signal);
  }

  /** Returns the holder of a lock or the leader of an election, or `undefined` if there is none. */
  async holder(name: string, options: CallOptions = {}): Promise<Holder | undefined> {
    checkOptions('holder', options, ['signal']);
    const call: Call = { kind: 'read', method: 'GET', path: pathOf('locks', name), signal: options.signal };
    const { holder } = await this.#transport.json<{ holder: Holder | null }>(call);
    return holder ? { token: holder.token, owner: holder.owner } : undefined;
  }

  /**
   * Waits to become the leader, like `lock`. While this candidate leads, the key `name` has its value. Throws `Conflict` if that key
   * exists without a lease.
   */
  async elect(name: string, value: unknown, options: LockOptions = {}): Promise<Lock> {
    checkOptions('elect', options, ['ttlMs', 'lease', 'waitMs', 'signal']);
    return this.#open(this.#election(name, value, options), options.signal);
  }

  /**
   * Runs `work` whenever this candidate leads, and campaigns again after each loss or outage. `work` must stop when `lock.signal`
   * is aborted. Returns the result of a `work` that ends while it still leads, or `undefined` after `signal` or `close()`.
   * Throws `LeaseLost` once a given `lease` is lost.
   */
  async lead<T>(
    name: string,
    value: unknown,
    work: (lock: Lock) => T | Promise<T>,
    options: HoldOptions = {},
  ): Promise<T | undefined> {
    checkOptions('lead', options, ['ttlMs', 'lease', 'signal']);
    const candidate = new Candidate(name, retries => this.#election(name, value, options, retries));
    this.#own(candidate, options.signal);
    return candidate.run(work);
  }

  #election(name: string, value: unknown, options: LockOptions, retries?: Retries): Lock {
    return this.#newLock(name, options, { key: name, value: checkValue(value) }, retries);
  }

  #newLock(name: string, options: LockOptions, shown?: object, retries?: Retries): Lock {
    const expiry = this.#expiry(options);
    if (expiry instanceof Lease) return new SharedLock(expiry, name, options.waitMs, shown);
    return new Lock(this.#transport, name, expiry, options.waitMs, shown, retries);
  }

  /** Returns the lease to share, or else the time to live of a new one. */
  #expiry({ ttlMs, lease }: HoldOptions): number | Lease {
    if (!isSet(lease)) return ttlMs ?? TTL_MS;
    if (ttlMs !== undefined) throw new TypeError('ttlMs cannot be combined with lease, which has its own');
    if (!(lease instanceof Lease) || lease instanceof Lock || lease.transport !== this.#transport)
      throw new TypeError("`lease` must be the awaited result of this client's `lease`");
    lease.signal.throwIfAborted();
    return lease;
  }

  /** Ties a resource to this client and to a signal. Returns a function that unties it from the signal. */
  #own(resource: Resource, signal: AbortSignal | undefined): () => void {
    signal?.throwIfAborted();
    if (this.#isClosing) throw new NotApplied('the client is closed');
    const close = () => void resource.close();
    const untie = () => signal?.removeEventListener('abort', close);
    signal?.addEventListener('abort', close);
    this.#resources.add(resource);
    resource.closing.addEventListener('abort', () => {
      untie();
      queueMicrotask(() => void resource.close().then(() => this.#resources.delete(resource)));
    });
    return untie;
  }

  async #open<R extends Resource & { start(): Promise<void> }>(resource: R, signal: AbortSignal | undefined): Promise<R> {
    const untie = this.#own(resource, signal);
    try {
      await resource.start();
      resource.closing.throwIfAborted();
    } catch (error) {
      await resource.close();
      signal?.throwIfAborted();
      throw this.#isClosing && !(error instanceof BalsaError) ? new NotApplied('the client is closed') : error;
    }
    if (resource instanceof Lock) untie();
    return resource;
  }

  /** Returns the header that lets only a current leader write the keys of this client's elections. */
  #fences(keys: string[]): Record<string, string> {
    const locks = [...new Set(keys)].map(key => this.#transport.keyOwners.get(key)).filter(owner => owner instanceof Lock);
    const cluster = this.#transport.settings.expectedCluster ?? this.#transport.lineage.current;
    const fences = locks.map(lock => `${cluster}:${lock.token}:${encodeURIComponent(lock.name)}`);
    return fences.length && cluster ? { 'balsa-fences': fences.join(' ') } : {};
  }

  async #read(key: string, { revision, stale, signal }: ReadOptions): Promise<Reply | undefined> {
    const query = { revision, consistency: stale ? 'stale' : undefined };
    try {
      return await this.#transport.send({ kind: 'read', method: 'GET', path: pathOf('kv', key), query, signal });
    } catch (error) {
      if (hasCode(error, 'key_not_found')) return undefined;
      throw error;
    }
  }

  /** Makes one attempt at an update. Returns `undefined` if another write has come first. */
  async #tryUpdate<T>(
    key: string,
    change: (value: T | undefined) => T | Promise<T>,
    { fence, signal }: FenceOptions,
  ): Promise<T | undefined> {
    const reply = await this.#read(key, { signal });
    const old = reply && parseItem<T>(reply.data as WireItem);
    const value = await change(old?.value);
    const contentType = old?.contentType;
    const options = { fence, signal, contentType, ifRevision: old?.revision ?? 0 };
    const isOwned = this.#transport.keyOwners.has(key);
    checkExact(value);
    try {
      if (isSet(fence) || isOwned || contentType === '') {
        const lease = reply && old?.lease && (exactLease(reply.text) ?? old.lease);
        await this.#conditional(new Txn().put(key, value, { contentType, lease }), key, options);
      } else await this.#put(key, value, options, { lease: old?.lease && 'keep' });
      return value;
    } catch (error) {
      if (error instanceof LeaseLost && !isOwned)
        throw new NotApplied(`a transaction cannot keep the TTL of "${key}"; attach the key to a lease of this client`);
      if (error instanceof Conflict) return undefined;
      throw error;
    }
  }

  async #put(key: string, value: unknown, options: PutOptions, query: Call['query']): Promise<number> {
    const raw = rawValue(value, options.contentType),
      body = raw?.bytes ?? encode({ value: checkValue(value) });
    const headers = { 'content-type': raw?.contentType ?? 'application/json', ...precondition(options) };
    const call: Call = { kind: 'write', method: 'PUT', path: pathOf('kv', key), query, body, headers, signal: options.signal };
    return (await this.#transport.json<{ revision: number }>(call)).revision;
  }

  /** Runs a transaction with the conditions of a write, and throws the error for the one that does not hold. */
  async #conditional(write: Txn, key: string, { ifRevision, fence, signal }: WriteOptions): Promise<TxnResult> {
    if (isSet(fence)) write.ifLock(fence);
    if (ifRevision !== undefined) write.ifRevision(key, ifRevision).otherwise().get(key);
    const result = await this.txn(write, { signal });
    if (result.succeeded) return result;
    const current = (result.results[0] as Item | undefined)?.revision ?? 0;
    if (fence && (ifRevision ?? current) === current) throw fence.markLost();
    throw new Conflict(`the key "${key}" has the revision ${current}`, 'precondition_failed');
  }
}

/** Checks and merges the two arguments of a range read. Only the `known` options take effect. */
function rangeRequest(
  call: string,
  keys: string | KeysOptions,
  options: KeysOptions,
  known: readonly (keyof KeysOptions)[],
): Pick<Call, 'query' | 'signal'> & { limit: number | undefined } {
  if (keys == null) throw new TypeError('give a prefix or a range');
  const bounds: KeysOptions = typeof keys === 'string' ? { prefix: keys } : keys;
  checkOptions(call, { ...options, ...bounds }, [...known]);

  // Spreading `bounds` would lose its inherited properties, such as the getters of a class.
  const option = <Name extends keyof KeysOptions>(name: Name) =>
    known.includes(name) ? (name in bounds ? bounds[name] : options?.[name]) : undefined;
  const query = {
    prefix: option('prefix'),
    start: option('start'),
    end: option('end'),
    revision: option('revision'),
    // `URLSearchParams.get` returns null for the first page.
    cursor: option('cursor') ?? undefined,
    delimiter: option('delimiter'),
    order: option('descending') ? 'desc' : undefined,
    consistency: option('stale') ? 'stale' : undefined,
  };
  return { query, signal: option('signal'), limit: option('limit') };
}

function precondition({ ifRevision }: WriteOptions): Record<string, string> {
  if (ifRevision === undefined) return {};
  if (Number.isNaN(ifRevision)) throw new TypeError('ifRevision is not a number');
  return ifRevision ? { 'if-match': `"${ifRevision}"` } : { 'if-none-match': '*' };
}
