/** Limits on concurrent work. */

/** Admits a limited number of callers at a time, in order. */
export class Queue {
  readonly #waiting = new Set<() => void>();
  #admitted = 0;

  constructor(private readonly limit: number) {}

  get isIdle(): boolean {
    return this.#admitted === 0;
  }

  /** Returns whether the caller was admitted before the timeout or the signal. If so, it must `leave`. */
  async enter(timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    if (signal?.aborted) return false;
    if (this.#admitted < this.limit) {
      this.#admitted++;
      return true;
    }
    return new Promise(resolve => {
      const end = (isAdmitted: boolean) => {
        this.#waiting.delete(admit);
        clearTimeout(timer);
        signal?.removeEventListener('abort', giveUp);
        resolve(isAdmitted);
      };
      const admit = () => end(true);
      const giveUp = () => end(false);
      const timer = setTimeout(giveUp, Math.max(timeoutMs, 0));
      signal?.addEventListener('abort', giveUp);
      this.#waiting.add(admit);
    });
  }

  leave(): void {
    const [admitNext] = this.#waiting;
    if (admitNext) admitNext();
    else this.#admitted--;
  }
}
