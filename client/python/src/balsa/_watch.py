"""Watches: streams of changes that survive reconnections.

The changes of a revision are held back until its last one has arrived, so a new connection can start at the next revision.
"""

from __future__ import annotations

import json
import ssl
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass

import httpx

from ._errors import BalsaError, ClusterChanged, Compacted, Unavailable
from ._items import Item, key_of, parse_item
from ._resource import Resource
from ._runtime import now
from ._transport import Call, Kind, Transport

_RECONNECT_PAUSE_SECONDS = 0.2


@dataclass(frozen=True, slots=True)
class Change:
    """A put, or a deletion if `item` is `None`."""

    key: str
    revision: int
    item: Item | None


class Stream:
    """The connections of one watch. Only its reader may call the coroutines."""

    def __init__(self, transport: Transport, keys: dict[str, str], after: int | None, cluster: str | None = None) -> None:
        self.revision = after
        # When a quorum last confirmed that no change was missing.
        self.confirmed_at: float | None = None
        self._transport, self._keys, self._cluster = transport, keys, cluster
        self._stopped = transport.runtime.event()
        self._response: httpx.Response | None = None
        self._chunks: AsyncIterator[bytes] | None = None
        self._connected_at = -1e9
        self._buffer = bytearray()
        self._partial: list[Change] = []
        self._has_progress = False

    def stop(self) -> None:
        """Makes `read` return soon. Any thread or task may call this."""
        self._stopped.set()
        if response := self._response:
            self._transport.runtime.interrupt(response)

    async def read(self) -> list[Change]:
        """Waits for more data, and returns the changes of the revisions that it completes. Connects if necessary."""
        if self._chunks is None:
            await self._stopped.wait_for(self._connected_at + _RECONNECT_PAUSE_SECONDS - now())
            await self._connect()
        if self._chunks is None or self._stopped.is_set():
            await self.disconnect()
            return []
        try:
            return self._parse(await anext(self._chunks))
        except BaseException as error:
            await self.disconnect()
            if isinstance(error, StopAsyncIteration | httpx.RequestError | ssl.SSLError):
                return []
            raise

    async def disconnect(self) -> None:
        response, self._response, self._chunks = self._response, None, None
        if response:
            await self._transport.runtime.close_response(response)

    async def _connect(self) -> None:
        if self._stopped.is_set():
            return
        self._connected_at = now()
        query = self._keys if self.revision is None else {**self._keys, "from": str(self.revision + 1)}
        call = Call(Kind.STREAM, "GET", "/v1/watch", query, is_abandoned=self._stopped.is_set)
        response = self._response = await self._transport.send(call)
        cluster = response.headers.get("balsa-cluster")
        if self._cluster not in (None, cluster):
            await self.disconnect()
            raise ClusterChanged(f"the endpoints now belong to cluster {cluster}; read the keys again, and start a new watch")
        self._cluster, self._chunks = cluster, self._transport.runtime.chunks(response)
        self._buffer, self._partial, self._has_progress = bytearray(), [], False

    def _parse(self, chunk: bytes) -> list[Change]:
        searched = max(len(self._buffer) - 1, 0)
        self._buffer += chunk
        end = self._buffer.rfind(b"\n\n", searched)
        if end < 0:
            return []
        events, self._buffer = self._buffer[:end].decode().split("\n\n"), self._buffer[end + 2 :]
        complete: list[Change] = []
        for event in events:
            fields: dict[str, list[str]] = {}
            for line in event.split("\n"):
                name, _, value = line.partition(": ")
                fields.setdefault(name, []).append(value)
            kind, data = fields.get("event", [""])[0], json.loads("\n".join(fields.get("data", ["{}"])))
            if kind == "compacted" and not complete:
                raise Compacted(f"the changes up to revision {data['oldest_revision']} were compacted", "compacted")
            if kind in ("put", "delete"):
                self._partial.append(Change(key_of(data), data["revision"], parse_item(data) if kind == "put" else None))
            elif kind == "progress":
                self._note_progress(data["revision"])
            if "id" in fields:
                self.revision = max(self.revision or 0, int(fields["id"][0]))
                complete += self._partial
                self._partial = []
        return complete

    def _note_progress(self, revision: int) -> None:
        # A connection's first progress event only repeats its start, which may be far behind.
        if self._has_progress or (self._response and self._response.headers.get("balsa-revision") == str(revision)):
            self.confirmed_at = now()
        self._has_progress = True


class Watch(Resource):
    """The changes to a key or a prefix, in order and without gaps. Iterate with `for` or `async for`, until it is closed.

    It waits through outages, and raises `Compacted` or `ClusterChanged` if it cannot continue.
    """

    def __init__(self, transport: Transport, keys: dict[str, str], after: int | None) -> None:
        super().__init__(transport)
        self._stream = Stream(transport, keys, after)
        self._ready: deque[Change] = deque()
        self._is_reading = False

    async def _start(self) -> Watch:
        """Connects, and waits for the first event, which fixes the revision at which the watch starts."""
        while True:
            self._ready += await self._stream.read()
            if self._stream.revision is not None:
                return self

    async def _release(self) -> None:
        self._stream.stop()
        if not self._is_reading:
            await self._stream.disconnect()

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Change:
        while not self._closed.is_set():
            if self._ready:
                return self._ready.popleft()
            self._is_reading = True
            try:
                self._ready += await self._stream.read()
            except BalsaError as error:
                if not isinstance(error, Unavailable) and not self._closed.is_set():
                    raise
            finally:
                self._is_reading = False
        await self._stream.disconnect()
        raise StopAsyncIteration

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        try:
            return self._block(self.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None
