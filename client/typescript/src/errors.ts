/** The errors. A failed write throws either `NotApplied` or `OutcomeUnknown`. */

/** A call has failed. `code` is the stable error code, if there is one. */
export class BalsaError extends Error {
  // Minifiers rename classes.
  override name = 'BalsaError';

  constructor(
    message: string,
    readonly code?: string,
    cause?: unknown,
  ) {
    super(message, cause === undefined ? undefined : { cause });
  }
}

/** The endpoints, the context, the token file or the CA certificates are unusable. */
export class SettingsError extends BalsaError {
  override name = 'SettingsError';
}

/** The write may have been applied, once. Read the key to find out, because repeating the call is a new write. */
export class OutcomeUnknown extends BalsaError {
  override name = 'OutcomeUnknown';
}

/** The call had no effect, and never will. */
export class NotApplied extends BalsaError {
  override name = 'NotApplied';
}

/** No node could serve the call within its timeout. */
export class Unavailable extends NotApplied {
  override name = 'Unavailable';
}

/** The token is missing or invalid, or lacks a permission. */
export class Denied extends NotApplied {
  override name = 'Denied';
}

/** The key does not have the expected revision. */
export class Conflict extends NotApplied {
  override name = 'Conflict';
}

/** The revision is no longer in the history. Read the current state, and continue from there. */
export class Compacted extends NotApplied {
  override name = 'Compacted';
}

/** The endpoints lead to another cluster than the client's, or a watch or a range cannot continue after a restore. */
export class ClusterChanged extends NotApplied {
  override name = 'ClusterChanged';
}

/** The lease has expired or was revoked. */
export class LeaseLost extends NotApplied {
  override name = 'LeaseLost';
}

/** Another client still held the lock at the end of the wait. */
export class LockBusy extends NotApplied {
  override name = 'LockBusy';
}

/** The lock may now belong to another client. */
export class LockLost extends NotApplied {
  override name = 'LockLost';
}

const BY_CODE = new Map<string | undefined, typeof NotApplied>([
  ['compacted', Compacted],
  ['lease_not_found', LeaseLost],
  ['lock_busy', LockBusy],
  ['lock_lost', LockLost],
  ['precondition_failed', Conflict],
  ['wrong_cluster', ClusterChanged],
  ['request_timeout', Unavailable],
  ['incomplete_body', Unavailable],
  ['storage_full', NotApplied],
]);

/** Returns the error for a response. It is `Unavailable` if a retry can help. */
export function errorOf(status: number, code: string | undefined, detail: string): NotApplied {
  const byStatus = status === 401 || status === 403 ? Denied : status >= 500 ? Unavailable : NotApplied;
  return new (BY_CODE.get(code) ?? byStatus)(detail, code);
}

export const hasCode = (error: unknown, ...codes: string[]): boolean =>
  error instanceof BalsaError && codes.includes(error.code ?? '');

/** Under Jest, Node's own errors are not instances of `Error`. */
export const messageOf = (error: unknown): string => (error as Error | undefined)?.message ?? String(error);
