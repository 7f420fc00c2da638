"""Pooled HTTP/1.1 connections to one address, blocking and asyncio. Every failure is an OSError."""

import asyncio
import os
import socket
import ssl
import threading
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, nullcontext, suppress
from time import monotonic
from typing import NamedTuple
from urllib.parse import urlsplit

import h11

from ._host import Host

# Further asyncio calls queue for as long as the address keeps answering. Otherwise a burst would time out on its own
# connections and look like an outage. Blocking calls are bounded by their threads, and keep this many connections.
CONNECTIONS_MAX = 128
# Room for the 10,000 overrides of a domain. A longer response fails the attempt.
RESPONSE_BYTES_MAX = 32 * 1024 * 1024
READ_BYTES = 16 * 1024
# An asyncio timeout passes in this many ticks. However long the event loop is blocked, that costs the address one.
TICKS = 10
# An address that failed, or whose server is not ready, is probed at most once in this time.
PROBE_INTERVAL_SECONDS = 5

Response = tuple[int, dict[str, str], bytes]
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Endpoint:
    """An address, and what every request to it carries."""

    def __init__(self, address: str, tls: ssl.SSLContext | None, api_key: str | None) -> None:
        mistake = f"addresses: cannot use {address!r}; write http://HOST:PORT, https://HOST:PORT or unix:/PATH"
        try:
            url = urlsplit(address)
            port = url.port or (443 if url.scheme == "https" else 80)
        except ValueError:
            raise ValueError(mistake) from None
        self.unix = url.path if url.scheme == "unix" and url.path.startswith("/") and not url.netloc else None
        is_origin = url.scheme in ("http", "https") and url.hostname and url.path in ("", "/") and not url.username
        if not (self.unix or is_origin):
            raise ValueError(mistake)
        if tls and url.scheme == "http":
            raise ValueError(f"tls: {address} is not encrypted; write https://")
        self.address = address
        self.host = Host(url.hostname or "localhost", port)
        self.tls = (tls or ssl.create_default_context()) if url.scheme == "https" else None
        self.headers = [("host", url.netloc or "localhost"), ("content-type", "application/json")]
        if api_key:
            self.headers.append(("x-leasehold-key", api_key))
        self.failed_at = 0.0
        """Zero if the address has answered since it failed."""
        self.not_ready_for: bytes | None = None
        """The call that found the server not ready. Only a probe clears it, because other calls may need no node."""
        self.probe_at = 0.0
        self.probe: threading.Thread | None = None
        self.unanswered_since: float | None = None
        """The start of the first attempt that a caller abandoned after the last answer."""

    @property
    def is_working(self) -> bool:
        return not (self.failed_at or self.not_ready_for)

    def mark_failed(self) -> None:
        if self.is_working:
            self.postpone_probe()
        self.failed_at = monotonic()

    def mark_not_ready(self, body: bytes) -> None:
        if self.is_working:
            self.postpone_probe()
        self.not_ready_for = body

    def postpone_probe(self) -> None:
        self.probe_at = monotonic() + PROBE_INTERVAL_SECONDS


class Exchange:
    """One request and its response, without I/O."""

    def __init__(self, endpoint: Endpoint, path: str, body: bytes, timeout: float) -> None:
        timeout_ms = max(1, int(timeout * 1000))
        headers = [*endpoint.headers, ("content-length", str(len(body))), ("x-request-timeout-ms", str(timeout_ms))]
        self._http = h11.Connection(h11.CLIENT)
        self.request = self._http.send(h11.Request(method="POST", target=path, headers=headers)) + body
        self._status = 0
        self._headers: dict[str, str] = {}
        self._content = bytearray()

    def receive(self, data: bytes) -> Response | None:
        """Returns the response once it is complete."""
        if not data and not self._status:
            raise ConnectionError("the connection closed without a response")
        self._http.receive_data(data)
        try:
            while (event := self._http.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Response):
                    self._status = event.status_code
                    self._headers = {name.decode(): value.decode("latin-1") for name, value in event.headers}
                elif isinstance(event, h11.Data):
                    self._content += event.data
                elif isinstance(event, h11.EndOfMessage):
                    return self._status, self._headers, bytes(self._content)
        except h11.RemoteProtocolError as error:
            raise ConnectionError(f"invalid HTTP response: {error}") from error
        if len(self._content) > RESPONSE_BYTES_MAX:
            raise ConnectionError("the response is too long")
        return None

    @property
    def keep_alive(self) -> bool:
        return self._http.their_state is h11.DONE


class Pool:
    """Blocking connections. Safe across threads and forks."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._idle: deque[socket.socket] = deque()
        self._pid = os.getpid()
        self._answered_at = 0.0

    def post(self, path: str, body: bytes, timeout: float) -> Response:
        started = monotonic()
        if self._pid != os.getpid():
            self.close()
            self._pid = os.getpid()
        try:
            response = self._send(path, body, started + timeout)
        except OSError:
            # If the machine has died, each idle connection would cost another call its timeout.
            if self._answered_at < started:
                self.close()
            raise
        self._answered_at = monotonic()
        return response

    def _send(self, path: str, body: bytes, deadline: float) -> Response:
        # There may be no idle connection, or the server may have closed it.
        with suppress(IndexError, ConnectionError, ssl.SSLError):
            return self._exchange(self._idle.pop(), path, body, deadline)
        return self._exchange(self._connect(deadline), path, body, deadline)

    def close(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop().close()

    def _connect(self, deadline: float) -> socket.socket:
        to = self._endpoint
        with ExitStack() as cleanup:
            if to.unix:
                connection = cleanup.enter_context(socket.socket(socket.AF_UNIX))
                connection.settimeout(_remaining(deadline))
                connection.connect(to.unix)
            else:
                connection = cleanup.enter_context(_connect_tcp(to.host, deadline))
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if to.tls:
                connection.settimeout(_remaining(deadline))
                connection = to.tls.wrap_socket(connection, server_hostname=to.host.name)
                if connection.selected_alpn_protocol() == "h2":
                    connection.close()
                    _stop_offering_http2(to.tls)
                    return self._connect(deadline)
            cleanup.pop_all()
        return connection

    def _exchange(self, connection: socket.socket, path: str, body: bytes, deadline: float) -> Response:
        with ExitStack() as cleanup:
            cleanup.callback(connection.close)
            exchange = Exchange(self._endpoint, path, body, _remaining(deadline))
            connection.settimeout(_remaining(deadline))
            connection.sendall(exchange.request)
            while not (response := exchange.receive(connection.recv(READ_BYTES))):
                connection.settimeout(_remaining(deadline))
            if exchange.keep_alive and len(self._idle) < CONNECTIONS_MAX:
                cleanup.pop_all()
                self._idle.append(connection)
        return response


class _LoopState(NamedTuple):
    idle: list[Stream]
    permits: asyncio.Semaphore
    lifetime: AsyncGenerator[list[Stream], None]


class AsyncPool:
    """asyncio connections. Each belongs to one event loop, and is closed when that shuts down."""

    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._loops: dict[asyncio.AbstractEventLoop, _LoopState] = {}
        self._answered_at = 0.0
        self._failed_at = 0.0

    async def post(self, path: str, body: bytes, timeout: float) -> Response:
        loop = asyncio.get_running_loop()
        if loop not in self._loops:
            # A loop can be closed without its generators.
            for other in filter(lambda other: other.is_closed(), list(self._loops)):
                self._loops.pop(other, None)
            lifetime = self._lifetime(loop)
            self._loops[loop] = _LoopState(await anext(lifetime), asyncio.Semaphore(CONNECTIONS_MAX), lifetime)
        state, queued_at = self._loops[loop], monotonic()
        async with state.permits:
            if self._failed_at - max(queued_at, self._answered_at) >= timeout:
                raise TimeoutError
            started = monotonic()
            try:
                response = await self._send(path, body, timeout, state.idle)
            except OSError:
                self._failed_at = monotonic()
                # If the machine has died, each idle connection would cost another call its timeout.
                if self._answered_at < started:
                    _close_idle(state.idle)
                raise
            self._answered_at = monotonic()
            return response

    async def _send(self, path: str, body: bytes, timeout: float, idle: list[Stream]) -> Response:
        async with _ticking_timeout(timeout) as remaining:
            if idle:
                # The server may have closed it.
                with suppress(ConnectionError, ssl.SSLError):
                    return await self._exchange(idle.pop(), Exchange(self._endpoint, path, body, remaining()), idle)
            stream = await self._connect(remaining)
            return await self._exchange(stream, Exchange(self._endpoint, path, body, remaining()), idle)

    async def close(self) -> None:
        if state := self._loops.get(asyncio.get_running_loop()):
            await state.lifetime.aclose()

    async def _lifetime(self, loop: asyncio.AbstractEventLoop) -> AsyncGenerator[list[Stream], None]:
        """A loop has no shutdown hook, but it closes its suspended generators."""
        idle: list[Stream] = []
        try:
            yield idle
        finally:
            self._loops.pop(loop, None)
            _close_idle(idle)

    async def _connect(self, remaining: Callable[[], float]) -> Stream:
        to = self._endpoint
        if to.unix:
            return await asyncio.open_unix_connection(to.unix)
        reader, writer = await _connect_tcp_async(to.host, remaining)
        if to.tls:
            await writer.start_tls(to.tls, server_hostname=to.host.name)
            if writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2":
                writer.transport.abort()
                _stop_offering_http2(to.tls)
                return await self._connect(remaining)
        return reader, writer

    @staticmethod
    async def _exchange(stream: Stream, exchange: Exchange, idle: list[Stream]) -> Response:
        reader, writer = stream
        if writer.is_closing():
            raise ConnectionError("the connection is closed")
        with ExitStack() as cleanup:
            cleanup.callback(writer.transport.abort)
            writer.write(exchange.request)
            response = None
            while not response:
                response = exchange.receive(await reader.read(READ_BYTES))
            if exchange.keep_alive:
                cleanup.pop_all()
                idle.append(stream)
        return response


def _stop_offering_http2(context: ssl.SSLContext) -> None:
    """A last resort, because the caller may share the context, and it can be neither copied nor restored."""
    context.set_alpn_protocols(["http/1.1"])


def _close_idle(idle: list[Stream]) -> None:
    while idle:
        _, writer = idle.pop()
        writer.transport.abort()


@asynccontextmanager
async def _ticking_timeout(seconds: float) -> AsyncIterator[Callable[[], float]]:
    """Yields a function that returns the remaining seconds."""
    loop, ticks = asyncio.get_running_loop(), TICKS
    # uvloop's handle for a very short delay has no `when`.
    due = loop.time() + seconds / TICKS
    timer: asyncio.Handle

    def tick() -> None:
        nonlocal ticks, due, timer
        ticks -= 1
        if ticks:
            due = loop.time() + seconds / TICKS
            timer = loop.call_later(seconds / TICKS, tick)
        else:
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(seconds / TICKS, tick)
        try:
            yield lambda: seconds * (ticks - 1) / TICKS + max(0, due - loop.time())
        finally:
            timer.cancel()


def _connect_tcp(host: Host, deadline: float) -> socket.socket:
    """Each IP address but the last gets half of what remains. One that needs more could not also answer in time."""
    failure, targets = OSError(f"{host.name} has no address"), host.resolve()
    for number, target in enumerate(targets, 1):
        timeout = _remaining(deadline) / (2 if number < len(targets) else 1)
        try:
            connection = socket.create_connection(target, timeout)
        except OSError as error:
            failure = error
            continue
        if number > 1:
            host.prefer(target)
        return connection
    raise failure


async def _connect_tcp_async(host: Host, remaining: Callable[[], float]) -> Stream:
    """Divides the time as `_connect_tcp` does."""
    failure, targets = OSError(f"{host.name} has no address"), await host.resolve_async(remaining())
    for number, target in enumerate(targets, 1):
        try:
            async with _ticking_timeout(remaining() / 2) if number < len(targets) else nullcontext():
                stream = await asyncio.open_connection(*target)
        except OSError as error:
            failure = error
            continue
        if number > 1:
            host.prefer(target)
        return stream
    raise failure


def _remaining(deadline: float) -> float:
    if (seconds := deadline - monotonic()) <= 0:
        raise TimeoutError("timed out")
    return seconds
