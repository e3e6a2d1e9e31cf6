/** Range reads, page by page. */

import { ClusterChanged } from './errors.js';
import { type Item, type WireItem, parseItem } from './items.js';
import type { Call, Transport } from './transport.js';

const PAGE_ITEMS_MAX = 1_000;

export interface Range<T> {
  items: Item<T>[];
  revision: number;
  cluster: string | null;
}

/** Reads all pages at one revision. */
export async function readRange<T>(transport: Transport, query: Call['query'], signal?: AbortSignal, limit = Infinity): Promise<Range<T>> {
  for (let found: Range<T> | undefined; ; ) {
    query = { ...query, limit: Math.min(limit - (found?.items.length ?? 0), PAGE_ITEMS_MAX) };
    const { data, headers } = await transport.send({ kind: 'read', method: 'GET', path: '/v1/kv', query, signal });
    const page = data as { items?: WireItem[]; revision: number; more: boolean; cursor?: string }, cluster = headers.get('balsa-cluster');
    found ??= { items: [], revision: page.revision, cluster };
    if (cluster !== found.cluster) throw new ClusterChanged('the cluster was replaced between two pages');
    found.items.push(...(page.items ?? []).map(parseItem<T>));
    if (!page.more || found.items.length === limit) return found;
    query = { ...query, revision: undefined, cursor: page.cursor };
  }
}
