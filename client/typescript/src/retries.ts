/** The failures of background work: one warning when they start, one message when they end, and backoff in between. */

import { Denied, LeaseLost, LockLost, NotApplied, Unavailable, messageOf } from './errors.js';

const PAUSE_MIN_MS = 500;
const PAUSE_MAX_MS = 5_000;

/** The kind of a failure. Messages cannot be compared, because they contain times and endpoints. */
enum Severity {
  None,
  Temporary,
  Rejected,
  Denied,
}

/** The state of one background activity. It warns again only if a failure gets more severe, as when a denial follows an outage. */
export class Retries {
  /** The time to wait before the next attempt. */
  pauseMs = PAUSE_MIN_MS;
  #reported = Severity.None;

  constructor(
    private readonly consequence: string,
    private readonly recovery: string,
  ) {}

  get isFailing(): boolean {
    return this.#reported !== Severity.None;
  }

  failed(error: unknown): void {
    const severity = severityOf(error);
    const isNew = severity > this.#reported;
    if (isNew) {
      this.#reported = severity;
      process.emitWarning(`${this.consequence}: ${messageOf(error)}`, 'BalsaWarning');
    }

    // During an outage, the transport has already backed off. A rejection arrives at once.
    const backsOff = !isNew && severity > Severity.Temporary;
    this.pauseMs = backsOff ? Math.min(2 * this.pauseMs, PAUSE_MAX_MS) : PAUSE_MIN_MS;
  }

  succeeded(): void {
    if (this.isFailing) process.emitWarning(this.recovery, 'BalsaWarning');
    this.#reported = Severity.None;
    this.pauseMs = PAUSE_MIN_MS;
  }
}

function severityOf(error: unknown): Severity {
  if (error instanceof Denied) return Severity.Denied;
  const isTemporary = [Unavailable, LeaseLost, LockLost].some(kind => error instanceof kind);
  return error instanceof NotApplied && !isTemporary ? Severity.Rejected : Severity.Temporary;
}
