"""TCP and TLS sockets with one interface for threads and for tasks. Each is used by one call at a time."""

import abc
import asyncio
import contextlib
import os
import select
import socket
import ssl
import weakref
from collections.abc import Callable
from typing import cast, override

from ._endpoints import Endpoint
from ._process import process_id
from ._waiting import call_in

_CHUNK_BYTES = 64 << 10
# A stream whose reader is slow stops receiving once it has buffered this many chunks.
_BUFFERED_CHUNKS_MAX = 4
_all: set[weakref.ref[Socket]] = set()


class Socket(abc.ABC):
    """Its methods raise `OSError`. A timeout limits the time without progress."""

    def __init__(self) -> None:
        self._process = process_id()
        self._socket: socket.socket | None = None
        self._is_interrupted = False
        _all.add(weakref.ref(self, _all.discard))

    @abc.abstractmethod
    async def connect(self, endpoint: Endpoint, tls: ssl.SSLContext, timeout: float) -> None: ...

    @abc.abstractmethod
    async def send(self, data: bytes, timeout: float) -> None:
        """Returns early if the peer has closed the connection, because it may have responded first."""

    @abc.abstractmethod
    async def receive(self, timeout: float) -> bytes | None:
        """Returns the next bytes, which are empty at the end. Returns `None` after the timeout, and can then be repeated."""

    @abc.abstractmethod
    def close(self) -> None:
        """Frees the socket. This never waits, so no cancellation can prevent it."""

    def is_idle(self) -> bool:
        """Returns whether the socket is open and has nothing to read. A socket that the peer has closed is readable."""
        if self._is_interrupted or not self._socket or self._socket.fileno() < 0:
            return False
        if not hasattr(select, "poll"):
            return not select.select([self._socket], [], [], 0)[0]

        poller = select.poll()
        poller.register(self._socket.fileno(), select.POLLIN)
        return not poller.poll(0)

    def interrupt(self) -> None:
        """Makes the current call fail. Any thread may do this."""
        self._is_interrupted = True
        if (own := self._socket) and self._process == process_id():
            # A duplicate bypasses the TLS layer, which another thread is using.
            with contextlib.suppress(OSError), socket.fromfd(own.fileno(), own.family, own.type) as duplicate:
                duplicate.shutdown(socket.SHUT_RDWR)

    def _adopt(self, connected: socket.socket) -> None:
        self._socket = connected
        if self._is_interrupted:
            self.interrupt()


class ThreadSocket(Socket):
    _socket: socket.socket

    @override
    async def connect(self, endpoint: Endpoint, tls: ssl.SSLContext, timeout: float) -> None:
        self._adopt(socket.create_connection((endpoint.host, endpoint.port), timeout))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        if endpoint.is_encrypted:
            encrypted = tls.wrap_socket(self._socket, server_hostname=endpoint.host, do_handshake_on_connect=False)
            self._adopt(encrypted)
            encrypted.do_handshake()

    @override
    async def send(self, data: bytes, timeout: float) -> None:
        self._socket.settimeout(timeout)
        with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
            for start in range(0, len(data), _CHUNK_BYTES):
                self._socket.sendall(data[start : start + _CHUNK_BYTES])

    @override
    async def receive(self, timeout: float) -> bytes | None:
        self._socket.settimeout(max(timeout, 0.001))  # 0 would make the socket raise other errors
        try:
            return self._socket.recv(_CHUNK_BYTES)
        except TimeoutError:
            return None

    @override
    def close(self) -> None:
        if self._socket:
            self._socket.close()


class TaskSocket(Socket, asyncio.BufferedProtocol):
    def __init__(self, buffer: memoryview, on_close: Callable[[asyncio.Future[None]], None]) -> None:
        """All sockets of an event loop can share a `buffer`. `on_close` gets a future for the release of the descriptor."""
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._buffer, self._on_close = buffer, on_close
        self._transport: asyncio.Transport | None = None
        self._lost = self._loop.create_future()
        self._error: Exception | None = None
        self._chunks: list[bytes] = []
        self._is_full = False
        self._waiter: asyncio.Future[bool] | None = None

    @override
    async def connect(self, endpoint: Endpoint, tls: ssl.SSLContext, timeout: float) -> None:
        hosts = [endpoint.host]
        if not endpoint.address:
            async with asyncio.timeout(timeout):
                found = await self._loop.getaddrinfo(endpoint.host, endpoint.port, type=socket.SOCK_STREAM)
            hosts = [str(address[0]) for *_, address in found]

        # Like `socket.create_connection`, give each address the whole timeout.
        context, name = (tls, endpoint.host) if endpoint.is_encrypted else (None, None)
        for host in hosts:
            try:
                async with asyncio.timeout(timeout):
                    await self._loop.create_connection(lambda: self, host, endpoint.port, ssl=context, server_hostname=name)
                return
            except OSError as error:
                if host is hosts[-1] or isinstance(error, ssl.SSLError) or self._transport or self._lost.done():
                    raise

    @override
    async def send(self, data: bytes, timeout: float) -> None:
        assert self._transport
        for start in range(0, len(data), _CHUNK_BYTES):
            while self._is_full and not self._transport.is_closing():
                if not await self._wait(timeout):
                    raise TimeoutError
            if self._transport.is_closing():
                return
            self._transport.write(data[start : start + _CHUNK_BYTES])

    @override
    async def receive(self, timeout: float) -> bytes | None:
        while not self._chunks and not self._lost.done():
            # After a stall of the event loop, the timer and the data can be due together.
            if not await self._wait(timeout) and not self._chunks:
                return None

        chunks, self._chunks = self._chunks, []
        if not chunks and self._error:
            raise ConnectionError(str(self._error)) from self._error
        if len(chunks) >= _BUFFERED_CHUNKS_MAX and self._transport and not self._lost.done():
            self._transport.resume_reading()
        return b"".join(chunks)

    @override
    def close(self) -> None:
        if self._transport and not self._lost.done():
            call_in(self._loop, self._abort)
            self._on_close(self._lost)

    @override
    def is_idle(self) -> bool:
        return not self._chunks and not self._lost.done() and super().is_idle()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._adopt(transport.get_extra_info("socket"))

    @override
    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    @override
    def buffer_updated(self, nbytes: int) -> None:
        self._chunks.append(bytes(self._buffer[:nbytes]))
        if len(self._chunks) == _BUFFERED_CHUNKS_MAX and self._transport:
            self._transport.pause_reading()
        self._wake(True)

    @override
    def connection_lost(self, error: Exception | None) -> None:
        self._error, self._socket = error, None
        if not self._lost.done():
            self._lost.set_result(None)
        self._wake(True)

    @override
    def pause_writing(self) -> None:
        self._is_full = True

    @override
    def resume_writing(self) -> None:
        self._is_full = False
        self._wake(True)

    def _abort(self) -> None:
        if self._transport and not self._lost.done():
            # uvloop may have scheduled a read of the TLS layer, which would fail on the closed socket.
            with contextlib.suppress(RuntimeError):  # closed by the peer
                self._transport.pause_reading()
            self._transport.abort()

    async def _wait(self, timeout: float) -> bool:
        """Waits for an event of the connection, and returns whether there was one."""
        self._waiter = self._loop.create_future()
        timer = self._loop.call_later(timeout, self._wake, False)
        try:
            return await self._waiter
        finally:
            timer.cancel()

    def _wake(self, is_event: bool) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(is_event)


def _disconnect_child() -> None:
    """Replaces inherited sockets with a dead one. gevent's threads survive a fork, and would consume the parent's responses."""
    sockets = [inherited._socket for reference in _all.copy() if (inherited := reference()) and inherited._socket]
    _all.clear()
    if descriptors := [own.fileno() for own in sockets if own.fileno() >= 0]:
        dead, other_end = socket.socketpair()
        with dead, other_end:
            for descriptor in descriptors:
                os.dup2(dead.fileno(), descriptor, inheritable=False)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disconnect_child)
