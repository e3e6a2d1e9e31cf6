"""HTTP/1.1 exchanges on a socket, for threads and tasks alike. llhttp parses the responses."""

import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

import httptools

from ._endpoints import Endpoint
from ._errors import NotApplied
from ._json import decode
from ._sockets import Socket
from ._waiting import now

# Idle connections are closed before a node or a proxy would do so.
_IDLE_SECONDS_MAX = 5
_TARGET_BYTES_MAX = 65_534


class NotConnected(OSError):
    """A failure to connect, which proves that the request was not sent."""


@dataclass(slots=True)
class Response:
    status: int
    #: The names are in lower case.
    headers: dict[str, str]
    content: bytes

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300

    @property
    def is_client_error(self) -> bool:
        return 400 <= self.status < 500

    def json(self) -> Any:
        return decode(self.content)


def encode_request(
    endpoint: Endpoint, method: str, path: str, query: Mapping[str, str | int], headers: Mapping[str, str], body: bytes
) -> bytes:
    target = endpoint.root + path
    if query:
        target += "?" + "&".join([f"{name}={quote(str(value), safe='')}" for name, value in query.items()])
    if len(target) > _TARGET_BYTES_MAX:
        raise NotApplied("the request cannot be sent: its URL is too long")

    lines = [f"{method} {target} HTTP/1.1", f"host: {endpoint.authority}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    if method != "GET":
        lines.append(f"content-length: {len(body)}")
    if not "".join(lines).isprintable():
        raise NotApplied("the request cannot be sent: a header has a control character")
    return b"".join(("\r\n".join(lines).encode(), b"\r\n\r\n", body))


class _Message:
    """The response that is being parsed. The parser calls the methods that start with `on`."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.reset()

    def reset(self) -> None:
        #: 0 until the headers are complete.
        self.status = 0
        self.headers: dict[str, str] = {}
        self.chunks: list[bytes] = []
        self.is_complete = False
        self.keeps_alive = False

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.decode().lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        self.status = self.parser.get_status_code()

    def on_body(self, chunk: bytes) -> None:
        self.chunks.append(chunk)

    def on_message_complete(self) -> None:
        if self.status < 200:
            self.reset()  # an interim response
        else:
            self.is_complete, self.keeps_alive = True, self.parser.should_keep_alive()

    def take_body(self) -> bytes:
        chunks, self.chunks = self.chunks, []
        return b"".join(chunks)


class Connection:
    """A connection to one endpoint, which one call uses at a time. Its methods raise `OSError`."""

    def __init__(self, endpoint: Endpoint, socket: Socket, tls: ssl.SSLContext) -> None:
        self.endpoint = endpoint
        self.close, self.interrupt = socket.close, socket.interrupt
        self._socket, self._tls = socket, tls
        self._message = _Message()
        self._used_at: float | None = None

    def is_reusable(self) -> bool:
        is_recent = self._used_at is not None and now() - self._used_at < _IDLE_SECONDS_MAX
        return is_recent and self._message.keeps_alive and self._socket.is_idle()

    async def send(self, request: bytes, connect_timeout: float, timeout: float) -> None:
        if self._used_at is None:
            try:
                await self._socket.connect(self.endpoint, self._tls, connect_timeout)
            except OSError as error:
                raise NotConnected(str(error) or "timed out") from error

        self._used_at = now()
        self._message.reset()
        await self._socket.send(request, timeout)

    async def receive(self, timeout: float) -> bool:
        """Waits for more of the response, and returns whether anything has arrived."""
        message, data = self._message, await self._socket.receive(timeout)
        if data is None:
            return False

        if data:
            try:
                message.parser.feed_data(data)
            except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
                raise ConnectionError(f"the response is not HTTP: {error}") from None
        elif message.status and not message.headers.keys() & {"content-length", "transfer-encoding"}:
            message.is_complete = True  # such a body ends with the connection
        else:
            raise ConnectionError("the connection was closed")
        return True

    async def response(self, timeout: float, *, is_stream: bool = False) -> Response:
        """Returns the response with its body. The body of a successful stream is left to `read`."""
        message = self._message
        while not (message.is_complete or (is_stream and 200 <= message.status < 300)):
            if not await self.receive(timeout):
                raise TimeoutError

        is_left = is_stream and message.status < 300
        return Response(message.status, message.headers, b"" if is_left else message.take_body())

    async def read(self, timeout: float) -> bytes:
        """Returns the next part of a stream, which is empty at the end."""
        message = self._message
        while not message.chunks and not message.is_complete:
            if not await self.receive(timeout):
                raise TimeoutError
        return message.take_body()
