/** Checks for unknown options, which JavaScript would ignore. One that seems to guard a write or choose a cluster is an error. */

import { SettingsError } from './errors.js';
import { Resource } from './resource.js';

const words = (text: string): string[] => text.split(' ');
const GUARDS = words('fence lock token guard leader revision rev version etag cas nx condition compare dryrun limit start end');
const GUARD_STEMS = /^(if|only|unless|expect|prev|must|lock|create|overwrite)|fenc|lock$|revision|exist|match/;
const ADDRESSES = words('port address node peers seeds members target dsn connectionstring profile cluster');
const ADDRESS_STEMS = /ur[il]s?$|host|server|addr|cluster/;
const CLUSTERS = words('endpoints context ctx balsacontext contextname clusterid expectedcluster');
const CREDENTIALS = words('token tokenfile tokenpath ca cafile capath cacert');
const warned = new Set<string>();

/** A `strict` call rejects every unknown option. A `hold` takes a lease or a lock, and writes no key. */
export function checkOptions(
  call: string,
  kind: 'connect' | 'read' | 'hold' | 'write' | 'strict',
  options: object,
  known: string[],
): void {
  const isMisplaced = typeof options !== 'object' || options instanceof Resource || options instanceof Promise;
  if (isMisplaced) {
    const message = `the options of ${call} must be an object, with the name of each option`;
    if (kind !== 'read' && kind !== 'hold') throw new TypeError(message);
    return warnOnce(message);
  }
  const given = options as Record<string, unknown>;
  for (const name in given) {
    if (known.includes(name)) continue;
    const message = `${call} has no option ${JSON.stringify(name)}; it has ${known.join(', ') || 'none'}`;
    if (kind === 'strict' || (given[name] !== undefined && matters(name, kind, given))) {
      throw new (kind === 'connect' ? SettingsError : TypeError)(message);
    }
    warnOnce(message);
  }
}

function warnOnce(message: string): void {
  if (!warned.has(message)) process.emitWarning(message, 'BalsaWarning');
  warned.add(message);
}

function matters(name: string, kind: string, given: Record<string, unknown>): boolean {
  const plain = name.toLowerCase().replace(/[^a-z]/g, '');
  const resembles = (list: string[]) => list.some(word => isNear(plain, word, word.length < 4 ? 0 : word.length < 8 ? 1 : 2));
  const value = given[name];
  const isPlainObject = Object.prototype.toString.call(value) === '[object Object]';
  if (plain.includes('endpoint') || (resembles(CLUSTERS) && !isPlainObject)) return true;
  if (kind === 'connect') {
    // Beside the endpoints, an option such as `port` belongs to the application's own configuration.
    const isAddress = ADDRESS_STEMS.test(plain) || resembles(ADDRESSES);
    return resembles(CREDENTIALS) || plain === 'cluster' || (isAddress && !(given.endpoints ?? given.context));
  }
  if (kind !== 'read' && value instanceof Resource) return true;
  return plain === 'cluster' || (kind === 'write' && (GUARD_STEMS.test(plain) || resembles(GUARDS)));
}

/** Returns whether a number of missing, extra, wrong or swapped letters explains the difference between two words. */
function isNear(one: string, other: string, typos: number): boolean {
  if (one === other || typos === 0) return one === other;
  const skip = (first: number, second: number, cost = 1) => isNear(one.slice(first), other.slice(second), typos - cost);
  if (one[0] === other[0]) return skip(1, 1, 0);
  return skip(1, 0) || skip(0, 1) || skip(1, 1) || (one[0] === other[1] && one[1] === other[0] && skip(2, 2));
}
