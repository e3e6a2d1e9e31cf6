/** Transactions: conditions and operations on several keys, at one revision. */

import { type Item, type WireItem, checkValue, exactInteger, parseItem, rawValue } from './items.js';
import { type Lease, leaseId } from './leases.js';
import type { Lock } from './locks.js';
import { checkOptions } from './options.js';
import type { KeyOwner } from './transport.js';

/** The outcome of a transaction. A `get` results in an item or `undefined`, a `delete` in whether the key existed. */
export interface TxnResult {
  succeeded: boolean;
  revision: number;
  results: (Item | boolean | undefined)[];
}

export interface WireTxnResult {
  succeeded: boolean;
  revision: number;
  results: { get?: WireItem | null; delete?: { deleted: boolean } }[];
}

interface WirePut {
  key: string;
  value?: unknown;
  value_base64?: string;
  content_type?: string;
  lease?: unknown;
}

const putOf = (operation: object): WirePut | undefined => (operation as { put?: WirePut }).put;

/**
 * A transaction. If all conditions hold, the operations before `otherwise()` run, and else those after it.
 *
 * @example new Txn().ifRevision('stock/1', 7).put('stock/1', 3).put('cart/9', 1).otherwise().get('stock/1')
 */
export class Txn {
  readonly #body: Record<'if' | 'then' | 'else', object[]> = { if: [], then: [], else: [] };
  #branch: 'then' | 'else' = 'then';

  constructor(options: Record<string, never> = {}) {
    checkOptions('Txn', options, []);
  }

  /** Requires that the key was last changed at this revision. 0 requires that it does not exist. */
  ifRevision(key: string, revision: number): this {
    return this.#add('if', { key, revision });
  }

  ifExists(key: string): this {
    return this.#add('if', { key, exists: true });
  }

  ifAbsent(key: string): this {
    return this.#add('if', { key, exists: false });
  }

  /** Requires that the key has these bytes, or this value as compact JSON, which is how `put` stores it. */
  ifValue(key: string, value: unknown): this {
    const raw = rawValue(value);
    return this.#add('if', raw ? { key, value_base64: raw.bytes.toString('base64') } : { key, value: checkValue(value) });
  }

  /** Requires that the lock is still held. For a lock of another process, give its name and its fencing token. */
  ifLock(lock: Pick<Lock, 'name' | 'token'>): this {
    if (typeof lock?.name !== 'string' || typeof lock.token !== 'number')
      throw new TypeError('a fence must be the awaited result of `lock` or `elect`, with a `name` and a numeric `token`');
    return this.#add('if', { lock: lock.name, token: lock.token });
  }

  otherwise(): this {
    this.#branch = 'else';
    return this;
  }

  /** Reads a key as it was before the transaction. */
  get(key: string): this {
    return this.#add(this.#branch, { get: { key } });
  }

  put(
    key: string,
    value: unknown,
    options: { contentType?: string | undefined; lease?: Lease | number | bigint | undefined } = {},
  ): this {
    checkOptions('Txn.put', options, ['contentType', 'lease']);
    const raw = rawValue(value, options.contentType);
    const lease = typeof options.lease === 'bigint' ? exactInteger(options.lease) : leaseId(options.lease);
    const content = raw
      ? { value_base64: raw.bytes.toString('base64'), content_type: raw.contentType }
      : { value: checkValue(value) };
    return this.#add(this.#branch, { put: { key, ...content, lease } });
  }

  delete(key: string, options: Record<string, never> = {}): this {
    checkOptions('Txn.delete', options, []);
    return this.#add(this.#branch, { delete: { key } });
  }

  get writes(): boolean {
    return [...this.#body.then, ...this.#body.else].some(operation => !('get' in operation));
  }

  /** @internal */
  get writtenKeys(): string[] {
    const operations = [...this.#body.then, ...this.#body.else] as Partial<Record<'put' | 'delete', { key: string }>>[];
    return operations.flatMap(operation => (operation.put ?? operation.delete)?.key ?? []);
  }

  /** @internal Returns a copy that writes nothing unless the lock is held. */
  fenced(lock: Lock): Txn {
    if (this.#body.else.some(operation => !('get' in operation)))
      throw new TypeError('a fence cannot guard the writes after `otherwise()`');
    const copy = new Txn();
    Object.assign(copy.#body, this.#body, { if: [...this.#body.if] });
    return copy.ifLock(lock);
  }

  /** @internal Returns the request, in which each put of a registered or elected key has a lease. */
  withLeases(owners: Map<string, KeyOwner>): object {
    const leased = (operation: object) => {
      const put = putOf(operation);
      return put ? { put: { ...put, lease: put.lease ?? owners.get(put.key)?.leaseId } } : operation;
    };
    return { if: this.#body.if, then: this.#body.then.map(leased), else: this.#body.else.map(leased) };
  }

  /** @internal Tells the owners of keys the values that the transaction has put. */
  report(succeeded: boolean, owners: Map<string, KeyOwner>): void {
    for (const put of this.#body[succeeded ? 'then' : 'else'].map(putOf)) {
      if (!put || !owners.has(put.key)) continue;
      const value = put.value_base64 === undefined ? put.value : Buffer.from(put.value_base64, 'base64');
      owners.get(put.key)?.remember?.(value, put.content_type);
    }
  }

  toJSON(): object {
    return this.#body;
  }

  #add(part: 'if' | 'then' | 'else', entry: object): this {
    this.#body[part].push(entry);
    return this;
  }
}

export const parseResult = ({ succeeded, revision, results }: WireTxnResult): TxnResult => ({
  succeeded,
  revision,
  results: results.map(result => (result.get ? parseItem(result.get) : result.delete?.deleted)),
});
