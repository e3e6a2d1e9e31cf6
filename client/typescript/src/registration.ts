/** Keys that exist for as long as their process does. */

import { Conflict, LeaseLost } from './errors.js';
import type { Item } from './items.js';
import { Lease, RENEWALS_PER_TTL } from './leases.js';
import { Resource } from './resource.js';
import { Retries } from './retries.js';
import type { Sharing } from './sharing.js';
import { linked, sleep } from './time.js';
import type { Transport } from './transport.js';

/** @internal The calls that concern a registration's key. */
export interface KeyAccess {
  read(signal: AbortSignal): Promise<Item | undefined>;
  write(
    value: unknown,
    options: { contentType: string | undefined; ifRevision: number; signal: AbortSignal },
    lease: Lease,
  ): Promise<unknown>;
}

class OwnLease extends Lease {
  protected override reportRenewal(): void {
    // A renewal does not prove that the key exists.
  }
}

/**
 * A key that exists until this is closed or the process dies. If it is deleted or expires, it is written again, with the last value
 * that this client has put. With a shared lease, it ends when that lease is lost.
 */
export class Registration extends Resource {
  /** @internal The lease with which the key was last written. */
  leaseId = 0;
  readonly #transport: Transport;
  readonly #key: string;
  readonly #access: KeyAccess;
  readonly #retries: Retries;
  readonly #sharing: Sharing | undefined;
  #lease: Lease;
  #value: unknown;
  #contentType: string | undefined;
  #isWritten = false;

  /** @internal `expiry` is the lease to share, or else the time to live of a new one. */
  constructor(transport: Transport, key: string, value: unknown, expiry: number | Lease, access: KeyAccess) {
    super();
    [this.#transport, this.#key, this.#value, this.#access] = [transport, key, value, access];
    this.#retries = new Retries(`the key "${key}" cannot be kept registered`, `the key "${key}" is registered again`);
    this.#sharing = expiry instanceof Lease ? expiry.share() : undefined;
    this.#lease = expiry instanceof Lease ? expiry : new Lease(transport, expiry);
    if (expiry instanceof Lease) expiry.adopt(this);
  }

  get isRegistered(): boolean {
    return this.#isWritten && !this.#lease.isLost && !this.closing.aborted;
  }

  /** @internal */
  remember(value: unknown, contentType: string | undefined): void {
    [this.#value, this.#contentType] = [value, contentType];
  }

  /** @internal */
  async start(): Promise<void> {
    this.#sharing?.abandonedKeys.delete(this.#key);
    await (this.#sharing ? this.#takeOver() : this.#register());
    this.closing.throwIfAborted();
    this.#transport.keyOwners.set(this.#key, this);
    void this.#keepRegistered();
  }

  protected async release(): Promise<void> {
    const owner = this.#transport.keyOwners.get(this.#key) ?? this;
    if (!this.#sharing) await this.#lease.close();
    else if (!this.#lease.isLost && (owner === this || owner.leaseId !== this.#lease.id)) {
      this.#sharing.abandonedKeys.add(this.#key);
      await this.#sharing.deleteAbandoned(this.#key, this.#lease.leftMs).catch(() => {}); // the lease tries again
    }
    this.#transport.disown(this.#key, this);
  }

  /** Writes the key with a new lease. */
  async #register(): Promise<void> {
    const lease = new OwnLease(this.#transport, this.#lease.ttlMs, this.#retries);
    [this.#lease, this.#isWritten] = [lease, false];
    try {
      await lease.start();
      await this.#takeOver();
    } catch (error) {
      await lease.close();
      throw error;
    }
  }

  /** Creates the key, or replaces an earlier registration. A permanent key would be deleted with the lease. */
  async #takeOver(): Promise<void> {
    for (let revision = 0; !(await this.#write(revision));) {
      const item = await this.#whileActive(signal => this.#access.read(signal));
      if (item && item.lease === undefined) {
        const problem = `the key "${this.#key}" exists without a lease, and would be deleted with the registration`;
        throw new Conflict(`${problem}; delete it, or register another key`, 'precondition_failed');
      }
      revision = item?.revision ?? 0;
    }
    [this.leaseId, this.#isWritten] = [this.#lease.id, true];
  }

  /** Writes the key if it has this revision, and returns whether it had. */
  async #write(ifRevision: number): Promise<boolean> {
    try {
      await this.#whileActive(signal =>
        this.#access.write(this.#value, { contentType: this.#contentType, ifRevision, signal }, this.#lease),
      );
      return true;
    } catch (error) {
      if (error instanceof Conflict) return false;
      throw error;
    }
  }

  /** Runs `work` with a signal that is aborted when the lease is lost, or this is closed. */
  async #whileActive<T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const { controller, unlink } = linked(this.#lease.signal, this.closing);
    try {
      return await work(controller.signal);
    } finally {
      unlink();
    }
  }

  async #keepRegistered(): Promise<void> {
    while (!this.closing.aborted) {
      await this.#whileActive(signal => sleep(this.#lease.ttlMs / RENEWALS_PER_TTL, signal));
      if (this.closing.aborted || (this.#sharing && this.#lease.isLost)) return;

      try {
        await (this.#lease.isLost ? this.#register() : this.#write(0));
        this.#retries.succeeded();
      } catch (error) {
        if (this.closing.aborted) return;
        if (!(error instanceof LeaseLost)) this.#retries.failed(error);
        await sleep(this.#retries.pauseMs, this.closing);
      }
    }
  }
}
