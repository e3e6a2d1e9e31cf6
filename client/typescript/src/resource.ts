/** The base of everything that must be closed. */

import { sharedController } from './time.js';

/** Close it with `close()`, or declare it with `await using`. Its client closes it too. */
export abstract class Resource implements AsyncDisposable {
  readonly #closing = sharedController();
  #closed: Promise<void> | undefined;

  /** Aborted as soon as the resource begins to close. */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  close(): Promise<void> {
    this.#closing.abort();
    return (this.#closed ??= this.release());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Frees what the resource holds. */
  protected abstract release(): Promise<void>;
}
