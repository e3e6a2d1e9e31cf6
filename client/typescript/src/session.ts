/** Client sessions, by which the cluster recognizes the retries of a write (Raft thesis, section 6.3). */

/** The sequence numbers of a session. Once a write is finished, the cluster may forget it, and rejects any late copy. */
export class Session {
  #last = 0;
  /** In ascending order, because a set keeps the order of insertion. */
  readonly #unfinished = new Set<number>();

  constructor(readonly number: number) {}

  begin(): number {
    this.#unfinished.add(++this.#last);
    return this.#last;
  }

  header(sequence: number): string {
    return `${this.number}:${sequence}:${this.#unfinished.values().next().value}`;
  }

  finish(sequence: number): void {
    this.#unfinished.delete(sequence);
  }
}
