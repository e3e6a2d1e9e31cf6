/**
 * Leases that renew themselves.
 *
 * A lease counts as valid from when its last confirmed renewal was sent, so it ends here before it does in the cluster. Once it has
 * ended, it stays lost.
 */

import { once } from 'node:events';
import { Denied, LeaseLost, type NotApplied, messageOf } from './errors.js';
import { checkExact, duration } from './items.js';
import { Resource } from './resource.js';
import { Retries } from './retries.js';
import { Sharing } from './sharing.js';
import { Moment, sharedController, sleep } from './time.js';
import { type Transport, idempotencyKey, post } from './transport.js';

export const RENEWALS_PER_TTL = 3;
/** The part of the time to live that is relied on. The rest allows for late timers and for clocks that drift. */
const TRUSTED_SHARE = 0.9;
const RETRY_PAUSE_MS = 100;

/** A lease that is renewed until it is closed. That deletes its keys, and closes the locks and registrations that share it. */
export class Lease extends Resource {
  id = 0;
  readonly #lost = sharedController();
  /** Ends the renewals. */
  readonly #ended = sharedController();
  /** Whether this is the lease of a lock that is not held yet. */
  protected isWaiting = false;
  #renewed = new Moment();
  /** The error of the last renewal, if it has failed. */
  #failure: unknown;
  /** A helper that owns this lease passes its own, so that both report a failure only once. */
  readonly #retries: Retries;
  #sharing: Sharing | undefined;
  readonly #users = new Set<Resource>();

  /** @internal */
  readonly transport: Transport;

  /** @internal */
  constructor(
    transport: Transport,
    readonly ttlMs: number,
    retries = new Retries('a lease cannot be renewed, so it will expire with its keys', 'a lease is renewed again'),
  ) {
    super();
    this.transport = transport;
    this.#retries = retries;
  }

  /** Aborted as soon as it may have expired, or is closed. */
  get signal(): AbortSignal {
    if (this.id && this.leftMs <= 0) this.markLost();
    return this.#lost.signal;
  }

  /** Whether it may have expired, or is closed. Unlike a listener, this is also right just after the process was blocked. */
  get isLost(): boolean {
    return this.signal.aborted;
  }

  /** Resolves when it `isLost`. */
  async lost(): Promise<void> {
    if (!this.isLost) await once(this.signal, 'abort');
  }

  /** @internal Returns the lease's locks and registrations. */
  share(): Sharing {
    return (this.#sharing ??= new Sharing(this.transport, this.id));
  }

  /** @internal Closes a lock or a registration when this lease is closed. */
  adopt(user: Resource): void {
    this.#users.add(user);
    user.closing.addEventListener('abort', () => this.#users.delete(user));
  }

  /** @internal */
  get isShared(): boolean {
    return this.#sharing !== undefined;
  }

  /** @internal */
  markLost(): Error {
    this.#ended.abort();
    return this.resign();
  }

  /** @internal Tells the holder to stop, but keeps renewing until it has. */
  resign(): Error {
    if (!this.#lost.signal.aborted) this.#lost.abort(this.lossError());
    return this.#lost.signal.reason as Error;
  }

  /** @internal */
  async start(): Promise<void> {
    this.#renewed = new Moment();
    const { lease } = await this.transport.json<{ lease: number }>(
      post('write', '/v1/leases', { ttl: duration(this.ttlMs) }, this.closing),
    );
    // After a slow grant, a valid lease could count as lost before its first renewal.
    if (this.#renewed.elapsedMs > this.ttlMs / RENEWALS_PER_TTL)
      this.#renewed = await this.#renew(lease, this.transport.settings.timeoutMs);
    this.id = lease;
    void this.#keepAlive();
    void this.#expire();
  }

  protected lossError(): Error {
    return this.withCause(LeaseLost, 'the lease was lost', 'lease_not_found');
  }

  /** @internal Returns the error for a loss, with the reason why the last renewal has failed. */
  withCause(kind: typeof NotApplied, loss: string, code: string): Error {
    return new kind(this.#failure ? `${loss}: ${messageOf(this.#failure)}` : loss, code, this.#failure);
  }

  /** @internal */
  protected reportRenewal(): void {
    this.#retries.succeeded();
  }

  /** Does further checks within the time until the next renewal. */
  protected async afterRenewal(ms: number): Promise<void> {
    await this.#sharing?.reconcile(ms / 2);
  }

  protected async release(): Promise<void> {
    this.markLost();
    for (const user of this.#users) await user.close();
    try {
      const timeoutMs = Math.max(this.leftMs, 1_000);
      if (this.id) await this.transport.cleanUp('DELETE', `/v1/leases/${this.id}`, timeoutMs, { headers: idempotencyKey() });
    } catch (error) {
      if (!(error instanceof LeaseLost) && !this.#retries.isFailing)
        process.emitWarning(`lease ${this.id} was not revoked, and will expire instead: ${String(error)}`);
    }
  }

  /** @internal The time for which the lease is certainly valid. */
  get leftMs(): number {
    return this.ttlMs * TRUSTED_SHARE - this.#renewed.elapsedMs;
  }

  async #renew(id: number, timeoutMs: number): Promise<Moment> {
    const sent = new Moment();
    await this.transport.send({
      kind: 'read',
      method: 'POST',
      path: `/v1/leases/${id}/keepalive`,
      timeoutMs,
      lane: this.isWaiting ? 'waiterRenewal' : 'renewal',
      isCleanup: true,
      signal: this.#ended.signal,
    });
    return sent;
  }

  async #keepAlive(): Promise<void> {
    const untilDue = () => this.ttlMs / RENEWALS_PER_TTL - this.#renewed.elapsedMs;
    const { signal } = this.#ended;
    while (!signal.aborted && this.leftMs > 0) {
      await sleep(untilDue(), signal);

      let sent: Moment;
      try {
        sent = await this.#renew(this.id, this.leftMs);
      } catch (error) {
        this.#renewalFailed(error);
        await sleep(this.#retryPauseMs, signal);
        continue;
      }
      if (this.leftMs <= 0) return;

      this.#renewed = sent;
      this.#failure = undefined;
      this.reportRenewal();

      // A failed check is repeated after the next renewal.
      await this.afterRenewal(untilDue()).catch(() => undefined);
    }
  }

  #renewalFailed(error: unknown): void {
    if (error instanceof LeaseLost) this.markLost();
    if (this.#ended.signal.aborted) return;

    this.#failure = error;
    this.#retries.failed(error);
  }

  /** Backs off after a denial, but leaves time to save the lease if access returns. */
  get #retryPauseMs(): number {
    if (!(this.#failure instanceof Denied)) return RETRY_PAUSE_MS;
    return Math.max(Math.min(this.#retries.pauseMs, this.leftMs / 2), RETRY_PAUSE_MS);
  }

  async #expire(): Promise<void> {
    // Timers stop during a suspend, so one long wait could end too late.
    while (!this.isLost) await sleep(Math.min(this.leftMs, 1_000), this.signal);
  }
}

/** Returns the ID that a `lease` option stands for. */
export function leaseId(lease: Lease | number | undefined): number | undefined {
  if (!lease && typeof lease !== 'number') return undefined; // as in `isTemporary && lease`
  const id = typeof lease === 'object' ? lease.id : lease;
  if (typeof id !== 'number') throw new TypeError('a lease must be the awaited result of `lease`, or its ID');
  checkExact(id);
  return id;
}
