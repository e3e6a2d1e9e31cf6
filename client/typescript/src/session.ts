/** Client sessions, by which the cluster recognizes the retries of a write (Raft thesis, section 6.3). */

import { randomInt } from 'node:crypto';

const STEP_MAX = 2 ** 24;

/**
 * The sequence numbers of a session. Once a write is finished, the cluster may forget it, and rejects any late copy.
 *
 * The numbers grow by random steps. If a snapshot of the process is restored twice, one copy's writes therefore do not pass for
 * retries of the other's: the cluster rejects the copy that falls behind, which then opens its own session.
 */
export class Session {
  #last = 0n;
  /** In ascending order, because a set keeps the order of insertion. */
  readonly #unfinished = new Set<bigint>();

  constructor(readonly number: number) {}

  begin(): bigint {
    // A snapshot includes the random state, but not the time.
    this.#last += 1n + ((BigInt(randomInt(STEP_MAX) + Date.now()) + process.hrtime.bigint()) % BigInt(STEP_MAX));
    this.#unfinished.add(this.#last);
    return this.#last;
  }

  header(sequence: bigint): string {
    return `${this.number}:${sequence}:${this.#unfinished.values().next().value}`;
  }

  finish(sequence: bigint): void {
    this.#unfinished.delete(sequence);
  }
}
