/** The check for unknown options, which JavaScript would ignore. */

import { SettingsError } from './errors.js';
import { Resource } from './resource.js';

/** Throws if an option has a value, and is not among the known ones. */
export function checkOptions(call: string, options: object, known: string[]): void {
  if (!isSet(options)) return;
  if (typeof options !== 'object' || options instanceof Resource || options instanceof Promise)
    throw new TypeError(`the options of ${call} must be an object, with the name of each option`);

  const unknown = Object.entries(options).filter(([name, value]) => value !== undefined && !known.includes(name));
  if (!unknown.length) return;
  const names = unknown.map(([name]) => JSON.stringify(name)).join(', ');
  throw new (call === 'connect' ? SettingsError : TypeError)(
    `${call} has no option ${names}; it has ${known.join(', ') || 'none'}`,
  );
}

/** Returns false for the results of an expression like `isFenced && lock` that mean "none". 0 may be a token or a revision. */
export function isSet<T>(value: T): value is NonNullable<T> {
  return value != null && value !== false && value !== '';
}
