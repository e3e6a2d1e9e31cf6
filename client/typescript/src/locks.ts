/** Fair locks with fencing tokens. By default, each has its own lease, so revoking that lease cleans up after any failure. */

import { LeaseLost, LockBusy, LockLost, type NotApplied, OutcomeUnknown, hasCode, messageOf } from './errors.js';
import { duration, pathOf } from './items.js';
import { Lease } from './leases.js';
import { Retries } from './retries.js';
import { ownerLabel } from './sharing.js';
import { sleep } from './time.js';
import { type Transport, post } from './transport.js';

const WAIT_MAX_MS = 365 * 86_400_000;
/** The time after the end of a wait in which the node's response can still arrive. */
const GRACE_MS = 1_000;
/** The pause between requests while a client of the etcd API holds the lock, behind which none can queue. */
const POLL_MS = 500;

/** The holder of a lock, with its fencing token. The libraries set `owner` to their host name and process ID. */
export interface Holder {
  token: number;
  owner?: string | undefined;
}

/**
 * A held lock. Its `signal` is aborted before the next holder can start, unless this process is paused or the lock is forced open.
 * Pass the lock as `fence` to make a write safe in those cases too.
 */
export class Lock extends Lease {
  /** The fencing token, which is greater than that of every earlier holder. */
  token = 0;
  /** @internal Whether the lock was requested from the cluster. */
  protected isRequested = false;
  readonly #path: string;

  /** @internal */
  constructor(
    transport: Transport,
    readonly name: string,
    ttlMs: number,
    private readonly waitMs = WAIT_MAX_MS,
    private readonly shown = {},
    retries = new Retries(
      `the lease for the lock "${name}" cannot be renewed, so the lock will be lost`,
      `the lease for the lock "${name}" is renewed again`,
    ),
  ) {
    super(transport, ttlMs, retries);
    this.#path = pathOf('locks', name);
  }

  /** @internal */
  override async start(): Promise<void> {
    const end = performance.now() + Math.min(this.waitMs, WAIT_MAX_MS);
    const endTurn = await this.transport.waiters.enter(this.name, this.waitMs, this.closing);
    this.isWaiting = true;
    try {
      await this.prepare(end);
      this.token = await this.#requestUntil(end);
      this.isWaiting = false;
      this.signal.throwIfAborted();
      if ('key' in this.shown) this.transport.keyOwners.set(this.name, this);
    } catch (error) {
      // The outcome is always known, because the caller withdraws the request.
      if (hasCode(error, 'lock_busy') || (hasCode(error, 'lock_lost') && !this.isLost && performance.now() + GRACE_MS >= end)) {
        const holder = messageOf(error).endsWith('etcd API') ? 'a client of the etcd API' : 'another client';
        throw new LockBusy(`${holder} holds the lock "${this.name}"`, 'lock_busy');
      }
      if (this.isLost || hasCode(error, 'lock_lost', 'lease_not_found')) {
        throw this.withCause(LeaseLost, `the lease was lost while waiting for the lock "${this.name}"`, 'lease_not_found');
      }
      throw error instanceof OutcomeUnknown ? error.cause : error;
    } finally {
      endTurn?.();
    }
  }

  /** @internal */
  get leaseId(): number {
    return this.id;
  }

  /** @internal Provides the lease for the request, whose wait ends at `end`. */
  // eslint-disable-next-line @typescript-eslint/no-unused-vars -- only a shared lease has to wait
  protected prepare(end: number): Promise<void> {
    return super.start();
  }

  protected override async release(): Promise<void> {
    await this.giveBack();
    this.transport.disown(this.name, this);
  }

  /** @internal */
  protected giveBack(): Promise<void> {
    return super.release();
  }

  /** Requests the lock, and returns its token. */
  async #requestUntil(end: number): Promise<number> {
    this.isRequested = true;
    for (;;) {
      const wait = Math.max(end - performance.now(), 0);
      const call = post(
        wait ? 'wait' : 'write',
        this.#path,
        { lease: this.id, wait: duration(wait), ...this.shown },
        this.signal,
      );
      call.headers = { ...call.headers, 'balsa-owner': encodeURIComponent(ownerLabel()) };
      try {
        return (await this.transport.json<{ token: number }>(wait ? { ...call, timeoutMs: wait + GRACE_MS } : call)).token;
      } catch (error) {
        if (!hasCode(error, 'lock_busy') || end - performance.now() <= 2 * POLL_MS) throw error;
        await sleep(POLL_MS, this.signal);
      }
    }
  }

  protected override lossError(): Error {
    return this.withCause(LockLost, `the lock "${this.name}" was lost`, 'lock_lost');
  }

  /** The lease survives `balsa unlock`, so renewals do not prove that the lock is still held. */
  protected override async afterRenewal(ms: number): Promise<void> {
    if (!this.token) return;
    const call = {
      kind: 'read',
      method: 'GET',
      path: this.#path,
      timeoutMs: ms / 2,
      lane: 'upkeep',
      signal: this.signal,
    } as const;
    const { holder } = await this.transport.json<{ holder: { token: number } | null }>(call);
    if (holder?.token !== this.token) this.markLost();
  }
}

/** @internal A lock that uses a lease of the caller, and is lost with it. */
export class SharedLock extends Lock {
  readonly #lease: Lease;
  readonly #onLeaseLost = () => this.markLost();
  #endTurn: (() => void) | undefined;

  constructor(lease: Lease, name: string, waitMs?: number, shown?: object) {
    super(lease.transport, name, lease.ttlMs, waitMs, shown);
    [this.#lease, this.id] = [lease, lease.id];
    lease.adopt(this);
    lease.signal.addEventListener('abort', this.#onLeaseLost);
    if (lease.isLost) this.markLost();
  }

  override get leftMs(): number {
    return this.#lease.leftMs;
  }

  override withCause(kind: typeof NotApplied, loss: string, code: string): Error {
    return this.#lease.withCause(kind, loss, code);
  }

  lose(): void {
    this.markLost();
    this.#dropClaim();
    this.#leave();
  }

  /** Waits until no other lock with this name uses the lease. */
  protected override async prepare(end: number): Promise<void> {
    const { turns, claims } = this.#lease.share();
    this.#endTurn = await turns.enter(this.name, end - performance.now(), this.signal);
    if (this.isLost) this.#leave();
    this.signal.throwIfAborted();
    if (!this.#endTurn) throw new LockBusy('the lease already holds the lock', 'lock_busy');
    claims.set(this.name, this);
  }

  protected override async giveBack(): Promise<void> {
    this.markLost();
    this.#lease.signal.removeEventListener('abort', this.#onLeaseLost);
    this.#dropClaim();

    if (this.isRequested && !this.#lease.isLost) {
      const sharing = this.#lease.share();
      const withdrawal = this.token ? sharing.release(this.name, this.token, this.leftMs) : sharing.reconcileLocks(this.leftMs);
      await withdrawal.catch(() => {}); // the lease tries again
    }
    this.#leave();
  }

  #dropClaim(): void {
    const { claims } = this.#lease.share();
    if (claims.get(this.name) === this) claims.delete(this.name);
  }

  #leave(): void {
    this.#endTurn?.();
    this.#endTurn = undefined;
  }
}
