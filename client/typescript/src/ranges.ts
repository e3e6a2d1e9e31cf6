/** Range reads, page by page. */

import { ClusterChanged } from './errors.js';
import { type Item, type WireItem, parseItem } from './items.js';
import type { Call, Transport } from './transport.js';

const PAGE_ITEMS_MAX = 1_000;
/** A mirror moves on from a hung node before its readers stop waiting. */
const MIRROR_FIRST_MS = 500;

/** Items in key order, as they were at `revision`. A watch `after` that revision misses no change. */
export type Range<T = unknown> = Item<T>[] & { readonly revision: number };

interface Pages<T> {
  items: Item<T>[];
  revision: number;
  cluster: string | null;
}

/** @internal Reads all pages at one revision. */
export async function readRange<T>(
  transport: Transport,
  { query, signal, lane }: Pick<Call, 'query' | 'signal' | 'lane'>,
  limit = Infinity,
  onPage = () => {},
): Promise<Pages<T>> {
  for (let found: Pages<T> | undefined; ;) {
    query = { ...query, limit: Math.min(limit - (found?.items.length ?? 0), PAGE_ITEMS_MAX) };
    const isHurried = lane === 'upkeep' && !found && transport.settings.endpoints.length > 1;
    const firstLimitMs = isHurried ? MIRROR_FIRST_MS : Infinity;
    const { data, cluster } = await transport.send({
      kind: 'read',
      method: 'GET',
      path: '/v1/kv',
      query,
      signal,
      lane,
      firstLimitMs,
    });
    const page = data as { items?: WireItem[]; revision: number; more: boolean; cursor?: string };
    found ??= { items: [], revision: page.revision, cluster };
    if (cluster !== found.cluster) throw new ClusterChanged('the cluster was replaced between two pages');
    found.items.push(...(page.items ?? []).map(parseItem<T>));
    onPage();
    if (!page.more || found.items.length === limit) return found;
    query = { ...query, revision: undefined, cursor: page.cursor };
  }
}
