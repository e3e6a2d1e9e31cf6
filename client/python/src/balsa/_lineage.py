"""The clusters that a client or a cache file belongs to: the first one that it met, and those restored from it."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from ._errors import ClusterChanged, Unavailable


@dataclass(frozen=True, slots=True)
class Identity:
    """A cluster's ID, with those of the clusters that it was restored or recovered from."""

    cluster: str
    ancestors: list[str]


def identity_of(headers: Mapping[str, str]) -> Identity | None:
    """Reads a response of `/livez`. A node without a leader may be a former member, or may not know its ancestors yet."""
    if "balsa-leader" not in headers or "balsa-cluster" not in headers:
        return None
    return Identity(headers["balsa-cluster"], headers.get("balsa-ancestors", "").split())


class Lineage:
    """The IDs of the clusters that were followed, oldest first."""

    def __init__(self, clusters: Iterable[str] = ()) -> None:
        self.clusters = list(clusters)

    @property
    def current(self) -> str | None:
        return self.clusters[-1] if self.clusters else None

    def admits(self, found: Identity) -> bool:
        """Returns whether `found` is the current cluster, or may become it.

        A cluster that was left is never followed again, because alternating between two would lose writes.
        """
        is_descendant = any(ancestor in self.clusters for ancestor in found.ancestors)
        return self.current in (None, found.cluster) or (is_descendant and found.cluster not in self.clusters)

    def follow(self, cluster: str) -> None:
        if cluster != self.current:
            self.clusters.append(cluster)

    def start_with(self, clusters: list[str]) -> None:
        """Follows these clusters, unless one is followed already."""
        self.clusters = self.clusters or clusters.copy()

    def choose(self, found: Mapping[str, Identity], endpoints: int) -> None:
        """Follows a descendant if no endpoint leads to the current cluster. Raises if they lead only to unrelated ones."""
        if not found or any(identity.cluster == self.current for identity in found.values()):
            return
        for identity in found.values():
            if self.admits(identity):
                return self.follow(identity.cluster)
        endpoint, identity = next(iter(found.items()))
        error = self.unrelated(endpoint, identity.cluster)
        # The endpoints that have not responded may still lead to the current cluster.
        raise error if len(found) == endpoints else Unavailable(str(error))

    def unrelated(self, endpoint: str, cluster: str) -> ClusterChanged:
        return ClusterChanged(
            f"{endpoint} belongs to cluster {cluster}, which does not continue this client's cluster {self.current}; "
            "restore a backup, or restart this program to use the new cluster",
            "wrong_cluster",
        )


def check_one_cluster(found: Mapping[str, Identity]) -> None:
    """Raises if the endpoints belong to several clusters."""
    if len({identity.cluster for identity in found.values()}) > 1:
        listed = ", ".join(f"{endpoint} to {identity.cluster}" for endpoint, identity in found.items())
        raise ClusterChanged(
            f"the endpoints belong to different clusters: {listed}; list the nodes of only one cluster", "wrong_cluster"
        )
