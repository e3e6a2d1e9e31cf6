"""Immutable states of a mirror. Each shares most of its memory with the one before, so that a change copies little."""

import contextlib
import itertools
import marshal
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

_SHARDS = 1024
DELETED = object()
_EMPTY: dict[str, Any] = {}


class Snapshot(Mapping[str, Any]):
    """The values of a mirror at one revision, by their keys without the prefix. Each read returns a copy of the value."""

    def __init__(self, values: Mapping[str, Any], revision: int) -> None:
        self.revision = revision
        self._shards: dict[int, dict[str, Any]] = {}
        self._length = len(values)
        self._keys: list[str] | None = None
        for key, value in values.items():
            self._shards.setdefault(hash(key) % _SHARDS, {})[key] = value

    def _changed(self, changes: Iterable[tuple[str, Any]], revision: int) -> Snapshot:
        """Returns the next state. A change is a key with its value or `DELETED`."""
        copies: dict[int, dict[str, Any]] = {}
        for key, value in changes:
            index = hash(key) % _SHARDS
            if index not in copies:
                copies[index] = dict(self._shards.get(index, ()))
            if value is DELETED:
                copies[index].pop(key, None)
            else:
                copies[index][key] = value
        result = Snapshot({}, revision)
        result._shards = self._shards | copies
        result._length = self._length + sum(len(shard) - len(self._shards.get(index, ())) for index, shard in copies.items())
        return result

    def _keys_changed_since(self, old: Snapshot) -> set[str]:
        """Returns the keys that differ. Only the shards that the two states do not share are compared."""
        changed: set[str] = set()
        # A state that was read again can lack shards of the old one.
        for index, after in (dict.fromkeys(old._shards, _EMPTY) | self._shards).items():
            if (before := old._shards.get(index, _EMPTY)) is not after:
                changed |= before.keys() - after.keys()
                changed.update(key for key, value in after.items() if not _is_same(before.get(key, DELETED), value))
        return changed

    def _shared_items(self) -> Iterator[tuple[str, Any]]:
        """Yields the keys with the values themselves, which must not reach a caller."""
        for shard in self._shards.values():
            yield from shard.items()

    def __getitem__(self, key: str) -> Any:
        return copied(self._shards.get(hash(key) % _SHARDS, {})[key])

    def __contains__(self, key: object) -> bool:
        return key in self._shards.get(hash(key) % _SHARDS, ())

    def __iter__(self) -> Iterator[str]:
        if self._keys is None:
            self._keys = sorted(itertools.chain.from_iterable(self._shards.values()))
        return iter(self._keys)

    def __len__(self) -> int:
        return self._length

    def __reduce__(self) -> tuple[type[Snapshot], tuple[dict[str, Any], int]]:
        return Snapshot, (dict(self), self.revision)  # hashes differ between processes

    def __repr__(self) -> str:
        return f"Snapshot({dict(self)!r}, revision={self.revision})"


def copied(value: Any) -> Any:
    """Returns a deep copy of parsed JSON. Unlike `copy.deepcopy`, this is quick, and works at any depth."""
    if not isinstance(value, dict | list):
        return value
    with contextlib.suppress(ValueError):  # too deep, or a fallback with other types
        return marshal.loads(marshal.dumps(value))

    root = [value]
    pending: list[Any] = [root]
    while pending:
        container = pending.pop()
        for place, part in container.items() if isinstance(container, dict) else enumerate(container):
            if isinstance(part, dict | list):
                container[place] = part.copy()
                pending.append(container[place])
    return root[0]


def _is_same(old: Any, new: Any) -> bool:
    try:
        return old is new or (old == new and repr(old) == repr(new))  # 1, 1.0 and True are equal
    except RecursionError:
        return False
