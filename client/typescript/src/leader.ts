/** The leader loop: campaigns, works while it leads, and campaigns again after a loss. */

import { ClusterChanged, LeaseLost, LockLost, OutcomeUnknown, Unavailable, hasCode } from './errors.js';
import type { Lock } from './locks.js';
import { Resource } from './resource.js';
import { Retries } from './retries.js';
import { sleep } from './time.js';

/** Closing it ends the loop, and so does an error of `newLock`. The lock is released only after the work has stopped. */
export class Candidate extends Resource {
  readonly #ended = new AbortController();
  /** Only a renewal counts as a success. Work that fails at once would otherwise be reported after every campaign. */
  readonly #retries: Retries;
  #lock: Lock | undefined;

  constructor(
    name: string,
    private readonly newLock: (retries: Retries) => Lock,
  ) {
    super();
    const subject = `the campaign or the work for "${name}"`;
    this.#retries = new Retries(`${subject} is interrupted`, `${subject} has resumed`);
  }

  async run<T>(work: (lock: Lock) => T | Promise<T>): Promise<T | undefined> {
    try {
      while (!this.closing.aborted) {
        const lock = (this.#lock = this.newLock(this.#retries));
        try {
          await lock.start();
          lock.signal.throwIfAborted();
          const result = await work(lock);
          lock.signal.throwIfAborted();
          return result;
        } catch (error) {
          // An empty replacement of the cluster is an outage, which a restore ends.
          const isOutage =
            (error instanceof ClusterChanged && lock.transport.lineage.current !== undefined) ||
            [Unavailable, OutcomeUnknown, LockLost, LeaseLost].some(kind => error instanceof kind) ||
            hasCode(error, 'storage_full');
          if (!lock.isLost && !isOutage) throw error;
          if (!this.closing.aborted) this.#retries.failed(error);
        } finally {
          await lock.close();
        }
        await sleep(this.#retries.pauseMs, this.closing);
      }
      return undefined;
    } finally {
      this.#ended.abort();
      await this.close();
    }
  }

  protected async release(): Promise<void> {
    if (!this.#lock?.token) return this.#lock?.close();
    this.#lock.resign();
    // The wait is limited, because the work itself may be what is closing the client.
    await sleep(this.#lock.ttlMs, this.#ended.signal);
  }
}
