/** Checks for unknown options, which JavaScript would ignore. One that seems to guard a write or choose a cluster is an error. */

import { SettingsError } from './errors.js';
import { Resource } from './resource.js';

const words = (text: string): string[] => text.split(' ');
const GUARDS = words('fence lock token guard leader ifrevision revision rev version etag cas nx condition compare dryrun limit');
const GUARD_STEMS = /^(if|only|unless|expect|prev|must|lock|create|overwrite)|fenc|lock$|revision|exist|match/;
const ADDRESSES = words(
  'url urls uri baseurl host hosts hostname port server servers addr address addresses node nodes peers seeds',
);
const CLUSTERS = words('endpoints context ctx profile cluster');
const CLUSTER_STEMS = /endpoint|^(balsa)?context|cluster/;
const CREDENTIALS = words('token tokenfile tokenpath ca cafile capath cacert');
const warned = new Set<string>();

/** A `strict` call rejects every unknown option. */
export function checkOptions(
  call: string,
  kind: 'connect' | 'read' | 'write' | 'strict',
  options: object,
  known: string[],
): void {
  const isMisplaced = typeof options !== 'object' || options instanceof Resource || options instanceof Promise;
  if (isMisplaced && kind !== 'read')
    throw new TypeError(`the options of ${call} must be an object, with the name of each option`);
  const given = options as Record<string, unknown>;
  for (const name in given) {
    if (known.includes(name)) continue;
    const message = `${call} has no option ${JSON.stringify(name)}; it has ${known.join(', ') || 'none'}`;
    if (kind === 'strict' || (given[name] !== undefined && matters(name, kind, given))) {
      throw new (kind === 'connect' ? SettingsError : TypeError)(message);
    }
    if (!warned.has(message)) process.emitWarning(message, 'BalsaWarning');
    warned.add(message);
  }
}

function matters(name: string, kind: string, given: Record<string, unknown>): boolean {
  const plain = name.toLowerCase().replace(/[^a-z]/g, '');
  const resembles = (list: string[]) => list.some(word => isNear(plain, word, word.length < 4 ? 0 : word.length < 8 ? 1 : 2));
  if (CLUSTER_STEMS.test(plain) || resembles(CLUSTERS)) return true;
  // Beside the endpoints, an option such as `port` belongs to the application's own configuration.
  if (ADDRESSES.some(word => plain === word || plain === `balsa${word}`)) return !(given.endpoints ?? given.context);
  if (kind === 'connect') return resembles(CREDENTIALS);
  return kind === 'write' && (GUARD_STEMS.test(plain) || resembles(GUARDS));
}

/** Returns whether a number of missing, extra, wrong or swapped letters explains the difference between two words. */
function isNear(one: string, other: string, typos: number): boolean {
  if (one === other || typos === 0) return one === other;
  const skip = (first: number, second: number, cost = 1) => isNear(one.slice(first), other.slice(second), typos - cost);
  if (one[0] === other[0]) return skip(1, 1, 0);
  return skip(1, 0) || skip(0, 1) || skip(1, 1) || (one[0] === other[1] && one[1] === other[0] && skip(2, 2));
}
