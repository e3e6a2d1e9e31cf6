/** The clusters that a client or a cache file belongs to: the first one that it met, and those restored from it. */

import { ClusterChanged, Unavailable } from './errors.js';

/** A cluster's ID, with those of the clusters that it was restored or recovered from. */
export interface Identity {
  cluster: string;
  ancestors: string[];
}

/** Reads a response of `/livez`. A node without a leader may be a former member, or may not know its ancestors yet. */
export function identityOf(headers: Record<string, unknown>): Identity | undefined {
  const { 'balsa-leader': leader, 'balsa-cluster': cluster, 'balsa-ancestors': ancestors } = headers;
  if (!leader || typeof cluster !== 'string') return undefined;
  return { cluster, ancestors: typeof ancestors === 'string' ? ancestors.split(' ') : [] };
}

export class Lineage {
  /** `clusters` are the IDs of the clusters that were followed, oldest first. */
  constructor(readonly clusters: string[] = []) {}

  get current(): string | undefined {
    return this.clusters.at(-1);
  }

  /**
   * Returns whether `found` is the current cluster, or may become it. A cluster that was left is never followed again, because
   * alternating between two would lose writes.
   */
  admits({ cluster, ancestors }: Identity): boolean {
    const isDescendant = ancestors.some(ancestor => this.clusters.includes(ancestor));
    return (this.current ?? cluster) === cluster || (isDescendant && !this.clusters.includes(cluster));
  }

  follow(cluster: string): void {
    if (cluster !== this.current) this.clusters.push(cluster);
  }

  /** Follows these clusters, unless one is followed already. */
  startWith(clusters: string[]): void {
    if (!this.current) this.clusters.push(...clusters);
  }

  /** Follows a descendant if no endpoint leads to the current cluster. Throws if they lead only to unrelated ones. */
  choose(found: Map<string, Identity>, endpoints: number): void {
    const identities = [...found.values()];
    if (identities.some(({ cluster }) => cluster === this.current)) return;

    const descendant = identities.find(identity => this.admits(identity));
    if (descendant) return this.follow(descendant.cluster);
    for (const [endpoint, { cluster }] of found) {
      // The endpoints that have not responded may still lead to the current cluster.
      const error = this.unrelated(endpoint, cluster);
      throw found.size === endpoints ? error : new Unavailable(error.message);
    }
  }

  unrelated(endpoint: string, cluster: string): ClusterChanged {
    return new ClusterChanged(
      `${endpoint} belongs to cluster ${cluster}, which does not continue this client's cluster ${this.current}; ` +
        'restore a backup, or restart this program to use the new cluster',
      'wrong_cluster',
    );
  }
}

/** Throws if the endpoints belong to several clusters. */
export function checkOneCluster(found: Map<string, Identity>): void {
  if (new Set([...found.values()].map(({ cluster }) => cluster)).size < 2) return;
  const listed = [...found].map(([endpoint, { cluster }]) => `${endpoint} to ${cluster}`).join(', ');
  throw new ClusterChanged(
    `the endpoints belong to different clusters: ${listed}; list the nodes of only one cluster`,
    'wrong_cluster',
  );
}
