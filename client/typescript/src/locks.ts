/** Fair locks with fencing tokens. Each has its own lease, so revoking that lease cleans up after any failure. */

import { hostname } from 'node:os';
import { LeaseLost, LockBusy, LockLost, OutcomeUnknown, hasCode } from './errors.js';
import { duration, pathOf } from './items.js';
import { Lease } from './leases.js';
import { Retries } from './retries.js';
import { type Transport, post } from './transport.js';

const WAIT_MAX_MS = 365 * 86_400_000;
/** The time after the end of a wait in which the node's response can still arrive. */
const GRACE_MS = 1_000;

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
      await super.start();
      const wait = Math.max(end - performance.now(), 0);
      const call = post(
        wait ? 'wait' : 'write',
        this.#path,
        { lease: this.id, wait: duration(wait), ...this.shown },
        this.signal,
      );
      call.headers = { ...call.headers, 'balsa-owner': encodeURIComponent(`${hostname().slice(0, 64)}: ${process.pid}`) };
      this.token = (await this.transport.json<{ token: number }>(wait ? { ...call, timeoutMs: wait + GRACE_MS } : call)).token;
      this.isWaiting = false;
      this.signal.throwIfAborted();
    } catch (error) {
      // The outcome is always known, because the caller ends the lease.
      if (hasCode(error, 'lock_busy') || (hasCode(error, 'lock_lost') && !this.isLost && performance.now() + GRACE_MS >= end)) {
        throw new LockBusy(`another client holds the lock "${this.name}"`, 'lock_busy');
      }
      if (this.isLost || hasCode(error, 'lock_lost', 'lease_not_found')) {
        throw this.withCause(LeaseLost, `the lease was lost while waiting for the lock "${this.name}"`, 'lease_not_found');
      }
      throw error instanceof OutcomeUnknown ? error.cause : error;
    } finally {
      endTurn?.();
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
