/** Clocks, timers and cancellation. */

import { setMaxListeners } from 'node:events';

export const TIMER_MAX_MS = 2 ** 31 - 1;

/** A moment by two clocks, because the monotonic one stops while the machine is suspended, and the other can be set back. */
export class Moment {
  readonly #monotonic = performance.now();
  readonly #wall = Date.now();

  get elapsedMs(): number {
    return Math.max(performance.now() - this.#monotonic, Date.now() - this.#wall);
  }
}

/** Waits for a time, or until the signal is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise(resolve => {
    const done = () => {
      clearTimeout(timer);
      signal?.removeEventListener('abort', done);
      resolve();
    };
    const timer = setTimeout(done, Math.min(Math.max(ms, 0), TIMER_MAX_MS));
    signal?.addEventListener('abort', done);
    if (signal?.aborted) done();
  });
}

/** Waits for a promise, unless the signal is aborted first. */
export async function unlessAborted<T>(promise: Promise<T>, signal?: AbortSignal): Promise<T> {
  promise.catch(() => {}); // nobody waits for it after an abort
  signal?.throwIfAborted();
  const { controller, unlink } = linked(signal);
  const aborted = new Promise<never>((_, reject) =>
    controller.signal.addEventListener('abort', () => reject(signal?.reason as Error)),
  );
  try {
    return await Promise.race([promise, aborted]);
  } finally {
    unlink();
  }
}

/** Returns a controller that also aborts with other signals. Unlike `AbortSignal.any`, it leaves nothing behind in them. */
export function linked(...signals: (AbortSignal | undefined)[]): { controller: AbortController; unlink: () => void } {
  const controller = new AbortController();
  const abort = () => controller.abort(signals.find(signal => signal?.aborted)?.reason);
  for (const signal of signals) signal?.addEventListener('abort', abort);
  if (signals.some(signal => signal?.aborted)) abort();
  return { controller, unlink: () => signals.forEach(signal => signal?.removeEventListener('abort', abort)) };
}

/** Returns a controller for a signal that any number of calls may listen to. */
export function sharedController(): AbortController {
  const controller = new AbortController();
  setMaxListeners(0, controller.signal);
  return controller;
}
