"""The file from which a mirror starts while the cluster is down. Problems with the file system never stop the mirror."""

import base64
import json
import os
import shutil
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

from ._errors import ClusterChanged, Unavailable
from ._lineage import Identity, Lineage
from ._resource import log
from ._settings import FilePath
from ._snapshot import Snapshot


class CacheFile:
    """Two lines of JSON: a header that names the format and the prefix, and the state."""

    def __init__(self, path: FilePath, prefix: str) -> None:
        self._path = Path(path).resolve()
        #: The clusters whose keys the file has had.
        self.lineage = Lineage()
        # The cluster whose keys are in the file.
        self._saved_cluster: str | None = None
        self._is_failing = False
        self._header = json.dumps(["balsa-mirror", 1, prefix], ensure_ascii=False, separators=(",", ":")).encode() + b"\n"

    def read(self, expected_cluster: str | None) -> Snapshot | None:
        try:
            self._check_header()
            state = json.loads(self._path.read_bytes()[len(self._header) :])
            self._saved_cluster = state["cluster"]
            self.lineage = Lineage(filter(None, [*state.get("earlier_clusters", []), state["cluster"]]))
            if expected_cluster not in (None, state["cluster"]):
                raise ValueError(f"it is from cluster {state['cluster']}")
            binary = {key: base64.b64decode(text) for key, text in state["bytes"].items()}
            return Snapshot(state["values"] | binary, int(state["revision"]))
        except FileNotFoundError:
            return None
        except Exception as error:
            log.warning("cannot use the cache file %s: %s", self._path, error)
            return None

    async def follow(self, cluster: str, identify: Callable[[], Awaitable[Identity | None]]) -> None:
        """Raises unless the file may get the keys of this cluster."""
        if self.lineage.current not in (None, cluster):
            identity = await identify()
            if identity is None or identity.cluster != cluster:
                raise Unavailable(f"cluster {cluster} has no leader")
            if not self.lineage.admits(identity):
                raise ClusterChanged(
                    f"the cache is from cluster {self.lineage.current}, which the running cluster {cluster} does not continue; "
                    f"restore a backup, or to use the new cluster, move {self._path} away and restart this program",
                    "wrong_cluster",
                )
        self.lineage.follow(cluster)

    def write(self, snapshot: Snapshot, cluster: str | None) -> bool:
        """Replaces the file atomically, and returns whether that has worked. Only its owner can read it."""
        values = {key: value for key, value in snapshot._shared_items() if not isinstance(value, bytes)}
        binary = {key: base64.b64encode(value).decode() for key, value in snapshot._shared_items() if isinstance(value, bytes)}
        clusters = {"cluster": cluster, "earlier_clusters": [own for own in self.lineage.clusters if own != cluster]}
        try:
            state = json.dumps({**clusters, "revision": snapshot.revision, "values": values, "bytes": binary})
            if self._path.exists():
                self._check_header()
                if self._saved_cluster not in (None, cluster):
                    self._keep_copy()
            self._path.parent.mkdir(parents=True, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(dir=self._path.parent, prefix=f"{self._path.name}.")
            try:
                with open(descriptor, "wb") as file:
                    file.write(self._header + state.encode())
                    file.flush()
                    os.fsync(descriptor)
                os.replace(temporary, self._path)
                self._saved_cluster = cluster
            finally:
                Path(temporary).unlink(missing_ok=True)
        except Exception as error:
            if not self._is_failing:
                log.warning("cannot write the cache file %s: %s", self._path, error)
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing

    def _keep_copy(self) -> None:
        """Keeps the file as `NAME.CLUSTER`, because a restored cluster can be older. Another process may have done that."""
        copy = self._path.with_name(f"{self._path.name}.{self._saved_cluster}")
        try:
            copy.hardlink_to(self._path)
        except OSError:
            if not copy.exists():
                shutil.copy(self._path, copy)  # some file systems have no hard links

    def _check_header(self) -> None:
        if self._path.exists() and not self._path.is_file():
            raise ValueError("it is not a regular file")
        content = self._path.read_bytes().rstrip(b"\0")  # a crash can leave zeros
        if not self._header.startswith(content[: len(self._header)]):
            raise ValueError("it is not a cache of this prefix; delete it, or choose another name")
