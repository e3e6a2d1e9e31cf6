/**
 * The locks and registered keys that share one lease.
 *
 * The lease outlives them, so each must be removed by itself. That can fail, and a cancelled request can still arrive later. After
 * each renewal, the lease's entries in the cluster are therefore compared with those that are in use here.
 */

import { hostname } from 'node:os';
import { Conflict, hasCode } from './errors.js';
import { type WireItem, pathOf } from './items.js';
import { Queues } from './queue.js';
import { type Transport, idempotencyKey } from './transport.js';

/** A lock that is held or requested with a shared lease. */
export interface Claim {
  readonly token: number;
  lose(): void;
}

interface Entry {
  name: string;
  token: number;
  owner?: string;
}

export const ownerLabel = (): string => `${hostname().slice(0, 64)}: ${process.pid}`;

export class Sharing {
  /** The lock that is in use under each name. Several callers take turns, so that their requests can be told apart. */
  readonly claims = new Map<string, Claim>();
  readonly turns = new Queues(1);
  /** The keys of closed registrations, which may still exist. */
  readonly abandonedKeys = new Set<string>();

  constructor(
    private readonly transport: Transport,
    private readonly lease: number,
  ) {}

  /** Notices lost locks, and removes what nobody uses. After a failure, the next call tries again. */
  async reconcile(timeoutMs: number): Promise<void> {
    const deletions = [...this.abandonedKeys].map(async key => {
      await this.deleteAbandoned(key, timeoutMs / 2);
      this.abandonedKeys.delete(key);
    });
    await Promise.allSettled([this.reconcileLocks(timeoutMs / 2), ...deletions]);
  }

  /** The timeout applies to reading the locks, and again to releasing them. */
  async reconcileLocks(timeoutMs: number): Promise<void> {
    const held = [...this.claims.values()].filter(claim => claim.token);
    const { locks } = await this.transport.cleanUp<{ locks?: Entry[] }>('GET', `/v1/leases/${this.lease}`, timeoutMs);
    if (!locks) return; // a node that is not upgraded yet

    // The lease survives `balsa unlock`, so renewals do not prove that a lock is still held.
    const tokens = new Set(locks.map(({ token }) => token));
    for (const claim of held) if (!tokens.has(claim.token)) claim.lose();

    await Promise.all(this.#unused(locks).map(({ name, token }) => this.release(name, token, timeoutMs)));
  }

  async release(name: string, token: number, timeoutMs: number): Promise<void> {
    await this.transport.cleanUp('DELETE', pathOf('locks', name), timeoutMs, { query: { token }, headers: idempotencyKey() });
  }

  /** Deletes a key, unless it has another lease by now, or is registered again. */
  async deleteAbandoned(key: string, timeoutMs: number): Promise<void> {
    const path = pathOf('kv', key);
    try {
      const { lease, revision } = await this.transport.cleanUp<WireItem>('GET', path, timeoutMs);
      if (lease === this.lease && this.abandonedKeys.has(key))
        await this.transport.cleanUp('DELETE', path, timeoutMs, { headers: { 'if-match': `"${revision}"` } });
    } catch (error) {
      if (error instanceof Conflict) return this.deleteAbandoned(key, timeoutMs);
      if (!hasCode(error, 'key_not_found')) throw error;
    }
  }

  /** Returns this process's requests that no lock stands for. */
  #unused(entries: Entry[]): Entry[] {
    const label = ownerLabel();
    const requests = new Map<string, Entry[]>();
    for (const entry of entries)
      if (entry.owner === label) requests.set(entry.name, [...(requests.get(entry.name) ?? []), entry]);

    return [...requests].flatMap(([name, own]) => {
      const claim = this.claims.get(name);
      if (claim && !claim.token) {
        if (own.length === 1) return [];
        // The wait may be stuck behind an abandoned request, which only the token could tell from its own.
        claim.lose();
      }
      return own.filter(({ token }) => token !== claim?.token);
    });
  }
}
