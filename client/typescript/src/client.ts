/** The client and its methods. */

import { Conflict, LeaseLost, NotApplied, hasCode } from './errors.js';
import { type Item, type WireItem, checkExact, checkValue, duration, encode, parseItem, pathOf, rawValue } from './items.js';
import { Lease, Registration } from './leases.js';
import { Lock } from './locks.js';
import { Mirror } from './mirror.js';
import { readRange } from './ranges.js';
import type { Resource } from './resource.js';
import { type ConnectOptions, Settings } from './settings.js';
import { sleep } from './time.js';
import { type Call, Transport, post } from './transport.js';
import { Txn, type TxnResult, type WireTxnResult, parseResult } from './txn.js';
import { Watch } from './watch.js';

const TTL_MS = 10_000;
const CONFLICT_PAUSE_MAX_MS = 100;

export interface CallOptions {
  /** Cancels the call, or closes what it has opened. A write that may already have been sent then throws `OutcomeUnknown`. */
  signal?: AbortSignal | undefined;
}

export interface WriteOptions extends CallOptions {
  /** Throws `Conflict` unless the key has this revision. 0 means that it does not exist. */
  ifRevision?: number | undefined;
  /** Throws `LockLost` unless this lock is still held. */
  fence?: Lock | undefined;
}

export interface PutOptions extends WriteOptions {
  /** Deletes the key after this time. */
  ttlMs?: number;
  /** Deletes the key with this lease. */
  lease?: Lease;
  /** Stores a string or bytes as they are, with this type. */
  contentType?: string | undefined;
}

export interface RangeOptions extends CallOptions {
  prefix?: string;
  start?: string;
  /** The first key after the range. */
  end?: string;
  limit?: number;
  revision?: number;
}

export interface LockOptions extends CallOptions {
  /** The time after which the lock is released if this process dies. An outage of this length ends a wait with `LeaseLost`. */
  ttlMs?: number;
  /** Throws `LockBusy` after this time. By default, there is no limit. */
  waitMs?: number;
}

/** Creates a client. It connects when it is first used. */
export function connect(options: ConnectOptions | string = {}): Client {
  return new Client(typeof options === 'string' ? { endpoints: options } : options);
}

/** A client of one cluster. */
export class Client implements AsyncDisposable {
  readonly #transport: Transport;
  readonly #resources = new Set<Resource>();

  constructor(options: ConnectOptions) {
    this.#transport = new Transport(new Settings(options));
  }

  /** Releases the client's locks and leases, and closes its mirrors, watches and connections. */
  async close(): Promise<void> {
    await Promise.all([...this.#resources].map(resource => resource.close()));
    await this.#transport.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Returns a key's value, or `undefined` if the key does not exist. */
  async get<T = unknown>(key: string, options: CallOptions = {}): Promise<T | undefined> {
    return (await this.item<T>(key, options))?.value;
  }

  /** Returns a key's value with its revision, now or as it was at `revision`. */
  async item<T = unknown>(key: string, { revision, signal }: CallOptions & { revision?: number } = {}): Promise<Item<T> | undefined> {
    try {
      return parseItem(await this.#transport.json<WireItem>({ kind: 'read', method: 'GET', path: pathOf('kv', key), query: { revision }, signal }));
    } catch (error) {
      if (hasCode(error, 'key_not_found')) return undefined;
      throw error;
    }
  }

  /** Returns the items with a prefix or in a range, in key order and at one revision. */
  async range<T = unknown>(keys: string | RangeOptions): Promise<Item<T>[]> {
    const { prefix, start, end, revision, limit, signal }: RangeOptions = typeof keys === 'string' ? { prefix: keys } : keys;
    return (await readRange<T>(this.#transport, { prefix, start, end, revision }, signal, limit)).items;
  }

  /** Sets a key, and returns the revision. A `Uint8Array` is stored as it is, and anything else as JSON. */
  async put(key: string, value: unknown, options: PutOptions = {}): Promise<number> {
    checkOptions(options, ['ttlMs', 'lease', 'contentType']);
    const { ttlMs, lease, fence, contentType } = options;
    if (ttlMs !== undefined && (lease ?? fence)) throw new TypeError('ttlMs cannot be combined with lease or fence; use a lease instead');
    if (fence ?? contentType === '') return (await this.#conditional(new Txn().put(key, value, options), key, options)).revision;
    return this.#put(key, value, options, { ttl: ttlMs === undefined ? undefined : duration(ttlMs), lease: lease?.id });
  }

  /** Deletes a key, and returns whether it existed. */
  async delete(key: string, options: WriteOptions = {}): Promise<boolean> {
    checkOptions(options, []);
    if (options.fence) return (await this.#conditional(new Txn().delete(key), key, options)).results[0] === true;
    const call: Call = { kind: 'write', method: 'DELETE', path: pathOf('kv', key), headers: precondition(options), signal: options.signal };
    return (await this.#transport.json<{ deleted: boolean }>(call)).deleted;
  }

  /** Deletes the keys with a prefix, 1,000 in each revision, and returns their number. */
  async deletePrefix(prefix: string, { signal }: CallOptions = {}): Promise<number> {
    if (!prefix) throw new TypeError('the prefix is empty');
    return (await this.#transport.json<{ deleted: number }>({ kind: 'write', method: 'DELETE', path: '/v1/kv', query: { prefix }, signal })).deleted;
  }

  /**
   * Replaces a value with `change(value)` exactly once, and returns the result. `change` runs again if another client writes the key
   * first. The key keeps its content type and its lease.
   */
  async update<T>(key: string, change: (value: T | undefined) => T | Promise<T>, { fence, signal }: Omit<WriteOptions, 'ifRevision'> = {}): Promise<T> {
    for (let pause = 0; ; ) {
      const started = performance.now(), old = await this.item<T>(key, { signal });
      const value = await change(old?.value), options = { fence, signal, ifRevision: old?.revision ?? 0, contentType: old?.contentType };
      checkExact(value);
      try {
        if (fence ?? old?.contentType === '') await this.#conditional(new Txn().put(key, value, { ...options, lease: old?.lease }), key, options);
        else await this.#put(key, value, options, { lease: old?.lease && 'keep' });
        return value;
      } catch (error) {
        if (error instanceof LeaseLost) throw new NotApplied(`a transaction cannot keep the TTL of "${key}"; attach the key to a lease of this client`);
        if (!(error instanceof Conflict)) throw error;
      }
      pause = Math.min(Math.max(2 * pause, performance.now() - started), CONFLICT_PAUSE_MAX_MS);
      await sleep(Math.random() * 2 * pause, signal);
    }
  }

  /** Runs a transaction. A condition that does not hold is not an error: check `succeeded`. */
  async txn(txn: Txn, { signal }: CallOptions = {}): Promise<TxnResult> {
    return parseResult(await this.#transport.json<WireTxnResult>(post(txn.writes ? 'write' : 'read', '/v1/txn', txn, signal)));
  }

  /** Watches the keys with a prefix, or one key, from now on or after a revision. */
  async watch<T = unknown>(keys: string | { key: string }, { after, signal }: CallOptions & { after?: number } = {}): Promise<Watch<T>> {
    return this.#open(new Watch<T>(this.#transport, typeof keys === 'string' ? { prefix: keys } : { key: keys.key }, after), signal);
  }

  /** Reads the keys with a prefix, and keeps them current in the background. */
  async mirror<T = unknown>(prefix: string, { signal }: CallOptions = {}): Promise<Mirror<T>> {
    if (typeof prefix !== 'string') throw new TypeError('the prefix must be a string');
    return this.#open(new Mirror<T>(this.#transport, prefix), signal);
  }

  /** Grants a lease, and renews it in the background. */
  async lease({ ttlMs = TTL_MS, signal }: CallOptions & { ttlMs?: number } = {}): Promise<Lease> {
    return this.#open(new Lease(this.#transport, ttlMs), signal);
  }

  /** Sets a key that is deleted when the registration is closed, or at most `ttlMs` after this process dies. */
  async register(key: string, value: unknown, { ttlMs = TTL_MS, signal }: CallOptions & { ttlMs?: number } = {}): Promise<Registration> {
    const write = (lease: Lease, ifRevision?: number) => this.put(key, value, { lease, ifRevision, signal: lease.signal });
    return this.#open(new Registration(() => new Lease(this.#transport, ttlMs), write), signal);
  }

  /** Acquires a lock, in order of arrival. `signal` cancels only the wait, because the caller may still be using the lock. */
  async lock(name: string, { ttlMs = TTL_MS, waitMs, signal }: LockOptions = {}): Promise<Lock> {
    return this.#open(new Lock(this.#transport, name, ttlMs, waitMs), signal);
  }

  /** Waits to become the leader, like `lock`. While this candidate leads, the key `name` has its value. */
  async elect(name: string, value: unknown, { ttlMs = TTL_MS, waitMs, signal }: LockOptions = {}): Promise<Lock> {
    return this.#open(new Lock(this.#transport, name, ttlMs, waitMs, { key: name, value: checkValue(value) }), signal);
  }

  /** Starts a resource, and ties it to this client and to a signal. */
  async #open<R extends Resource & { start(): Promise<void> }>(resource: R, signal: AbortSignal | undefined): Promise<R> {
    signal?.throwIfAborted();
    const close = () => void resource.close();
    signal?.addEventListener('abort', close, { signal: resource.closing });
    this.#resources.add(resource);
    resource.closing.addEventListener('abort', () => queueMicrotask(() => void resource.close().then(() => this.#resources.delete(resource))));
    try {
      await resource.start();
      signal?.throwIfAborted();
    } catch (error) {
      await resource.close();
      throw signal?.aborted ? signal.reason : error;
    }
    if (resource instanceof Lock) signal?.removeEventListener('abort', close);
    return resource;
  }

  async #put(key: string, value: unknown, options: PutOptions, query: Call['query']): Promise<number> {
    const raw = rawValue(value, options.contentType), body = raw?.bytes ?? encode({ value: checkValue(value) });
    const headers = { 'content-type': raw?.contentType ?? 'application/json', ...precondition(options) };
    const call: Call = { kind: 'write', method: 'PUT', path: pathOf('kv', key), query, body, headers, signal: options.signal };
    return (await this.#transport.json<{ revision: number }>(call)).revision;
  }

  /** Runs a transaction with the conditions of a write, and throws the error for the one that does not hold. */
  async #conditional(write: Txn, key: string, { ifRevision, fence, signal }: WriteOptions): Promise<TxnResult> {
    if (fence) write.ifLock(fence);
    if (ifRevision !== undefined) write.ifRevision(key, ifRevision).otherwise().get(key);
    const result = await this.txn(write, { signal });
    if (result.succeeded) return result;
    const current = (result.results[0] as Item | undefined)?.revision ?? 0;
    if (fence && (ifRevision ?? current) === current) throw fence.markLost();
    throw new Conflict(`the key "${key}" has the revision ${current}`, 'precondition_failed');
  }
}

/** Rejects a misspelled option, without which a write could lose its condition. */
function checkOptions(options: WriteOptions, more: string[]): void {
  const known = ['ifRevision', 'fence', 'signal', ...more], unknown = Object.keys(options).find(name => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`there is no option "${unknown}"; the options are ${known.join(', ')}`);
}

function precondition({ ifRevision }: WriteOptions): Record<string, string> {
  if (ifRevision === undefined) return {};
  return ifRevision ? { 'if-match': `"${ifRevision}"` } : { 'if-none-match': '*' };
}
