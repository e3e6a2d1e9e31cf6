/** The leader loop: campaigns, works while it leads, and campaigns again after a loss. */

import { LeaseLost, LockLost, OutcomeUnknown, Unavailable, hasCode, messageOf } from './errors.js';
import type { Lock } from './locks.js';
import { Resource } from './resource.js';
import { sleep } from './time.js';

const CAMPAIGN_PAUSE_MS = 500;

/** Closing it ends the loop. The lock is released only after the work has stopped. */
export class Candidate extends Resource {
  readonly #ended = new AbortController();
  #lock: Lock | undefined;

  constructor(private readonly newLock: () => Lock) {
    super();
  }

  async run<T>(work: (lock: Lock) => T | Promise<T>): Promise<T | undefined> {
    try {
      while (!this.closing.aborted) {
        const lock = (this.#lock = this.newLock());
        try {
          await lock.start();
          lock.signal.throwIfAborted();
          const result = await work(lock);
          lock.signal.throwIfAborted();
          return result;
        } catch (error) {
          const isOutage =
            [Unavailable, OutcomeUnknown, LockLost, LeaseLost].some(kind => error instanceof kind) ||
            hasCode(error, 'storage_full');
          if (!lock.isLost && !isOutage) throw error;
          if (!this.closing.aborted)
            process.emitWarning(`campaigning for "${lock.name}" again: ${messageOf(error)}`, 'BalsaWarning');
        } finally {
          await lock.close();
        }
        await sleep(CAMPAIGN_PAUSE_MS, this.closing);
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
