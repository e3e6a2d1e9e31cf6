"""The file from which a mirror starts while the cluster is down. Its problems are logged, and never stop the mirror."""

import base64
import json
import os
import tempfile
from pathlib import Path

from ._resource import log
from ._settings import FilePath
from ._snapshot import Snapshot


class CacheFile:
    """Two lines of JSON: a header that names the format and the prefix, and the state."""

    def __init__(self, path: FilePath, prefix: str) -> None:
        self._path = Path(path).resolve()
        self._is_failing = False
        self._header = json.dumps(["balsa-mirror", 1, prefix], ensure_ascii=False, separators=(",", ":")).encode() + b"\n"

    def read(self, expected_cluster: str | None) -> Snapshot | None:
        try:
            self._check_header()
            state = json.loads(self._path.read_bytes()[len(self._header) :])
            if expected_cluster not in (None, state["cluster"]):
                raise ValueError(f"it is from cluster {state['cluster']}")
            binary = {key: base64.b64decode(text) for key, text in state["bytes"].items()}
            return Snapshot(state["values"] | binary, int(state["revision"]))
        except FileNotFoundError:
            return None
        except Exception as error:
            log.warning("cannot use the cache file %s: %s", self._path, error)
            return None

    def write(self, snapshot: Snapshot, cluster: str | None) -> bool:
        """Replaces the file atomically, and returns whether that has worked. Only its owner can read it."""
        values = {key: value for key, value in snapshot.items() if not isinstance(value, bytes)}
        binary = {key: base64.b64encode(snapshot[key]).decode() for key in snapshot.keys() - values.keys()}
        try:
            state = json.dumps({"cluster": cluster, "revision": snapshot.revision, "values": values, "bytes": binary})
            if self._path.exists():
                self._check_header()
            self._path.parent.mkdir(parents=True, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(dir=self._path.parent, prefix=f"{self._path.name}.")
            try:
                with open(descriptor, "wb") as file:
                    file.write(self._header + state.encode())
                    file.flush()
                    os.fsync(descriptor)
                os.replace(temporary, self._path)
            finally:
                Path(temporary).unlink(missing_ok=True)
        except Exception as error:
            if not self._is_failing:
                log.warning("cannot write the cache file %s: %s", self._path, error)
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing

    def _check_header(self) -> None:
        if self._path.exists() and not self._path.is_file():
            raise ValueError("it is not a regular file")
        content = self._path.read_bytes().rstrip(b"\0")  # a crash can leave zeros
        if not self._header.startswith(content[: len(self._header)]):
            raise ValueError("it is not a cache of this prefix; delete it, or choose another name")
