/** Range reads, page by page. */

import { ClusterChanged } from './errors.js';
import { type Item, type WireItem, keyOf, parseItem } from './items.js';
import type { Call, Transport } from './transport.js';

const PAGE_ITEMS_MAX = 1_000;
/** A mirror moves on from a hung node before its readers stop waiting. */
const MIRROR_FIRST_MS = 500;

interface Listing {
  /** The revision of all entries. A watch `after` it misses no change. */
  readonly revision: number;
  /** Continues the same call at the same revision, if its `limit` has left entries out. */
  readonly cursor?: string | undefined;
}

/** Items in key order, as they were at `revision`. If `limit` has left items out, `cursor` continues the range. */
export type Range<T = unknown> = Subsets<T> & Item<T>[] & Listing;

/** Keys in order, with the `revision` and the `cursor` of a `Range`. */
export type Keys = string[] & Listing;

/** The array methods whose result keeps the revision, so that `jobs = jobs.filter(…)` is still a range. */
interface Subsets<T> {
  filter<S extends Item<T>>(predicate: (item: Item<T>, index: number, items: Item<T>[]) => item is S, self?: unknown): S[];
  filter<Target = Item<T>[]>(
    predicate: (item: Item<T>, index: number, items: Item<T>[]) => unknown,
    self?: unknown,
  ): Subset<T, Target>;
  slice<Target = Item<T>[]>(start?: number, end?: number): Subset<T, Target>;
  slice(start?: number, end?: number): Item<T>[];
}

/**
 * A range where the result is assigned to one, and otherwise an array. If the type were always `Range`, a variable declared as
 * `let open = jobs.filter(…)` would not accept other arrays.
 */
type Subset<T, Target> = Target extends { readonly revision: number }
  ? Range<T> extends Target
    ? Target
    : Item<T>[]
  : Item<T>[];

interface WirePage {
  items?: WireItem[];
  folders?: { folder: string }[];
  count?: number;
  revision: number;
  more: boolean;
  cursor?: string;
}

interface Pages extends Listing {
  cluster: string | null;
}

type Request = Pick<Call, 'query' | 'signal' | 'lane'>;

/** @internal Turns an array into a range. */
export function asRange<T>(items: Item<T>[], { revision, cursor }: Listing): Range<T> {
  for (const name of ['filter', 'slice'] as const) {
    const inherited = Reflect.get(Array.prototype, name) as (...args: unknown[]) => Item<T>[];
    const value = function (this: Item<T>[], ...args: unknown[]) {
      return asRange(inherited.apply(this, args), { revision, cursor });
    };
    Object.defineProperty(items, name, { value, writable: true, configurable: true });
  }
  return asListing(items, { revision, cursor }) as Range<T>;
}

/** @internal */
export async function readRange<T>(
  transport: Transport,
  request: Request,
  limit = Infinity,
  onPage = () => {},
): Promise<Pages & { items: Item<T>[] }> {
  const items: Item<T>[] = [];
  const pages = await readPages(transport, request, limit, page => {
    items.push(...(page.items ?? []).map(parseItem<T>));
    onPage();
    return items.length;
  });
  return { ...pages, items };
}

/** @internal */
export async function readKeys(transport: Transport, { query, signal }: Request, limit = Infinity): Promise<Keys> {
  const keys: string[] = [];
  const pages = await readPages(transport, { query: { ...query, keys_only: 'true' }, signal }, limit, page => {
    const names = (page.items ?? []).map(keyOf);
    if (page.folders?.length) {
      // Keys are ordered by their UTF-8 bytes, and JavaScript's strings by UTF-16.
      names.push(...page.folders.map(({ folder }) => folder));
      names.sort((one, other) => Buffer.compare(Buffer.from(one), Buffer.from(other)));
    }
    return keys.push(...names);
  });
  return asListing(keys, pages);
}

/** @internal */
export async function countKeys(transport: Transport, { query, signal }: Request): Promise<number> {
  let count = 0;
  await readPages(transport, { query: { ...query, count_only: 'true' }, signal }, undefined, page => (count += page.count ?? 0));
  return count;
}

/** Adds properties that are not enumerable, so that the result still equals a plain array. */
function asListing<Entry>(entries: Entry[], { revision, cursor }: Listing): Entry[] & Listing {
  return Object.defineProperties(entries, {
    revision: { value: revision, writable: true, configurable: true },
    cursor: { value: cursor, writable: true, configurable: true },
  }) as Entry[] & Listing;
}

/**
 * Reads pages at one revision, up to `limit` entries. Without a limit, the node chooses the size of a page. `add` takes each page,
 * and returns the number of entries so far.
 */
async function readPages(
  transport: Transport,
  { query, signal, lane }: Request,
  limit: number | undefined,
  add: (page: WirePage) => number,
): Promise<Pages> {
  let first: Pages | undefined;
  let entries = 0;
  for (;;) {
    // A cursor contains its revision.
    if (query?.cursor) query = { ...query, revision: undefined };
    if (limit !== undefined) query = { ...query, limit: Math.min(limit - entries, PAGE_ITEMS_MAX) };

    const isHurried = lane === 'upkeep' && !first && transport.settings.endpoints.length > 1;
    const firstLimitMs = isHurried ? MIRROR_FIRST_MS : Infinity;
    const call: Call = { kind: 'read', method: 'GET', path: '/v1/kv', query, signal, lane, firstLimitMs };
    const { data, cluster } = await transport.send(call);

    const page = data as WirePage;
    first ??= { revision: page.revision, cluster };
    if (cluster !== first.cluster) throw new ClusterChanged('the cluster was replaced between two pages');

    entries = add(page);
    if (!page.more) return first;
    if (entries === limit) return { ...first, cursor: page.cursor };
    query = { ...query, cursor: page.cursor };
  }
}
