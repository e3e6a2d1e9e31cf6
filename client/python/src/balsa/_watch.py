"""Watches: streams of changes that survive reconnections.

The changes of a revision are held back until its last one has arrived, so a new connection can start at the next revision.
"""

from collections import deque
from dataclasses import dataclass

from ._errors import BalsaError, ClusterChanged, Compacted, Unavailable
from ._http import Connection
from ._items import Item, key_of, parse_item
from ._json import decode
from ._resource import Resource
from ._runtime import Lane
from ._transport import SILENCE_MAX_SECONDS, Call, Kind, Transport
from ._waiting import now

_RECONNECT_PAUSE_SECONDS = 0.2


@dataclass(frozen=True, slots=True)
class Change:
    """A put, or a deletion if `item` is `None`."""

    key: str
    revision: int
    item: Item | None
    #: The item before the change, if the key existed and the watch was opened with `previous`.
    previous: Item | None = None


class Stream:
    """The connections of one watch. Except for `stop`, only its reader may use it."""

    def __init__(self, transport: Transport, query: dict[str, str], after: int | None, cluster: str | None = None) -> None:
        self.revision = after
        #: The number of progress events so far.
        self.heartbeats = 0
        self._transport, self._query, self._cluster = transport, query, cluster
        self._stopped = transport.event()
        self._runtime = transport.runtime
        self._connection: Connection | None = None
        self._connected_at = -1e9
        self._buffer = bytearray()
        self._partial: list[Change] = []

    def stop(self) -> None:
        """Makes `read` return soon. Any thread or task may call this."""
        self._stopped.set()
        if connection := self._connection:
            connection.interrupt()

    async def read(self) -> list[Change]:
        """Waits for more data, and returns the changes of the revisions that it completes. Connects if necessary."""
        try:
            if self._connection is None or not self._runtime.is_running():
                self.disconnect()
                await self._stopped.wait_for(self._connected_at + _RECONNECT_PAUSE_SECONDS - now())
                await self._connect()
            if self._connection and not self._stopped.is_set() and (chunk := await self._connection.read(SILENCE_MAX_SECONDS)):
                return self._parse(chunk)
        except OSError:
            pass
        except BaseException:
            self.disconnect()
            raise
        self.disconnect()
        return []

    def disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection and self._runtime.is_running():
            connection.close()

    async def _connect(self) -> None:
        if self._stopped.is_set():
            return
        self._connected_at, self._runtime = now(), self._transport.runtime
        query = self._query if self.revision is None else {**self._query, "from": str(self.revision + 1)}
        call = Call(Kind.STREAM, "GET", "/v1/watch", query, lane=Lane.LASTING, is_abandoned=self._stopped.is_set)
        cluster = (await self._transport.send(call)).headers.get("balsa-cluster")
        self._connection = call.connection
        if self._cluster not in (None, cluster):
            raise ClusterChanged(f"the endpoints now belong to cluster {cluster}; read the keys again, and start a new watch")
        self._cluster, self._buffer, self._partial = cluster, bytearray(), []

    def _parse(self, chunk: bytes) -> list[Change]:
        searched = max(len(self._buffer) - 1, 0)
        self._buffer += chunk
        end = self._buffer.rfind(b"\n\n", searched)
        if end < 0:
            return []
        events, self._buffer = self._buffer[:end].decode().split("\n\n"), self._buffer[end + 2 :]
        complete: list[Change] = []
        revision = self.revision
        for event in events:
            fields: dict[str, list[str]] = {}
            for line in event.split("\n"):
                name, _, value = line.partition(": ")
                fields.setdefault(name, []).append(value)
            kind, data = fields.get("event", [""])[0], decode("\n".join(fields.get("data", ["{}"])).encode())
            if kind == "compacted" and not complete:
                raise Compacted(f"the changes up to revision {data['oldest_revision']} were compacted", "compacted")
            if kind in ("put", "delete"):
                item = parse_item(data) if kind == "put" else None
                previous = parse_item(data["prev"]) if data.get("prev") else None
                self._partial.append(Change(key_of(data), data["revision"], item, previous))
            elif kind == "progress":
                self.heartbeats += 1
            if "id" in fields:
                revision = max(revision or 0, int(fields["id"][0]))
                complete += self._partial
                self._partial = []
        self.revision = revision  # only now, because an exception discards the changes
        return complete


class Watch(Resource):
    """The changes to a key or a prefix, in order and without gaps. Iterate with `for` or `async for`, until it is closed.

    It waits through outages, and raises `Compacted` or `ClusterChanged` if it cannot continue.
    """

    def __init__(self, transport: Transport, query: dict[str, str], after: int | None) -> None:
        super().__init__(transport)
        self._stream = Stream(transport, query, after)
        self._ready: deque[Change] = deque()
        self._is_reading = False

    async def _start(self) -> Watch:
        """Connects, and waits for the first event, which fixes the revision at which the watch starts."""
        while True:
            self._ready += await self._stream.read()
            if self._stream.revision is not None or self._closed.is_set():
                return self

    def _stop(self) -> None:
        super()._stop()
        self._stream.stop()

    async def _release(self) -> None:
        self._stop()
        if not self._is_reading:
            self._stream.disconnect()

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
        self._stream.disconnect()
        raise StopAsyncIteration

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        try:
            return self._block(self.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None
