"""The HTTP listener: uvicorn in a thread, serving one ASGI application. Needs the `server` extra.

Health checks, metrics, webhooks and the API all use it. It adds the limits that uvicorn lacks: on the size of a
request's head, and on how long a client may stay silent or leave a response unread. At the connection limit it drops
those that have waited longest for their clients, so that idle connections cannot lock out a health check.
It speaks only HTTP/1.1, and serves a request that offers another protocol as if the offer were not there.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import threading
import time
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from crdtsync.errors import ConfigError, ListenFailed
from crdtsync.listener.sockets import listen
from crdtsync.support.extras import install_advice
from crdtsync.support.portable.epoll import ACCEPTED_AT_ONCE_MAX, CONNECTIONS_WATCHED_MAX, UVICORN_LOOP


def missing_package(error: ImportError) -> ConfigError:
    """Return the error for a package of the `server` extra that is not installed."""
    hint = install_advice("server")
    return ConfigError(f"Serving HTTP needs the package {(error.name or '').partition('.')[0]}.", hint=hint)


try:
    import httptools
    import uvicorn
    from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
except ImportError as missing:
    raise missing_package(missing) from missing

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Message, Receive, Send], Awaitable[None]]

CONNECTIONS_MAX = min(1000, CONNECTIONS_WATCHED_MAX)
BACKLOG = min(1024, ACCEPTED_AT_ONCE_MAX)  # asyncio accepts as many connections in one round
HEAD_BYTES_MAX = 64 * 1024  # of a request line with its headers
STALL_SECONDS = 20.0  # to send a request's head, or to read any part of a response
IDLE_SECONDS = 20  # between requests; clients' pools drop theirs after 4 to 15, and so never use one as it closes
SWEEP_SECONDS = 1.0
STOP_SECONDS = 3  # for requests in progress when the listener closes
PEER_CERTIFICATE = "peer_certificate"  # in scope["state"]: the verified client certificate, as `getpeercert` returns it
CONNECTION_NOTES = "connection_notes"  # in scope["state"]: a dict that all requests of one connection share


class Listener:
    """Serves `app` at `address` (host:port) from construction until `close`. `what` names it in errors.

    Raises ListenFailed, and ConfigError for a malformed address.
    """

    def __init__(self, app: App, address: str, what: str, tls: ssl.SSLContext | None = None) -> None:
        options = uvicorn.Config(
            app, interface="asgi3", http=_Connection, lifespan="off", ws="none", log_config=None, access_log=False,
            log_level="error", server_header=False, date_header=False, proxy_headers=False, loop=UVICORN_LOOP,
            timeout_graceful_shutdown=STOP_SECONDS, timeout_keep_alive=IDLE_SECONDS, backlog=BACKLOG,
        )  # fmt: skip
        options.load()
        options.ssl = tls
        listening, self.address, self.bound_address = listen(address, what)
        self._server = _Server(options)
        self._thread = threading.Thread(target=self._server.run, args=([listening],), name="crdtsync-http", daemon=True)
        self._thread.start()
        while not self._server.running.wait(0.1):
            if not self._thread.is_alive():
                listening.close()
                raise ListenFailed(f"{what} could not start on {address}; see the log.")

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._server.server_state.connections)

    def close(self) -> None:
        """Stop listening, and give requests in progress STOP_SECONDS to finish. Idempotent."""
        self._server.stop()
        self._thread.join(STOP_SECONDS + 2)


class _Server(uvicorn.Server):
    """Sweeps stalled connections while it runs, and stops without polling."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.running, self._stopping = threading.Event(), asyncio.Event()

    async def main_loop(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.running.set()
        while not self._stopping.is_set():
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), SWEEP_SECONDS)
            for connection in self._connections():
                connection.abort_if_stalled(time.monotonic())

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        # asyncio leaks a connection that it has accepted, and not set up yet, when its server closes.
        for listening in sockets or ():
            self._loop.remove_reader(listening)
        await asyncio.sleep(0)
        await super().shutdown(sockets)
        for connection in self._connections():
            connection.transport.abort()
        await asyncio.sleep(0)  # lets the transports close their sockets

    def _connections(self) -> list[_Connection]:
        return [each for each in self.server_state.connections if isinstance(each, _Connection)]

    def stop(self) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has already ended
            self._loop.call_soon_threadsafe(self._stopping.set)


class _Connection(HttpToolsProtocol):
    """One client's connection."""

    _head_bytes: int | None = 0  # received of the next request's head; None while a body is arriving
    _unsent = 0  # bytes in the write buffer at the last sweep
    _plain_head = b""  # of a request that offers an upgrade, without the offer, until it is parsed again

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._since = time.monotonic()  # of the last progress
        super().connection_made(transport)
        self.app_state = {CONNECTION_NOTES: {}}
        if certificate := transport.get_extra_info("peercert"):
            self.app_state[PEER_CERTIFICATE] = certificate
        if len(self.connections) > CONNECTIONS_MAX:
            self._make_room()

    def _make_room(self) -> None:
        """Drop the connections that have waited longest for their clients, several at once to spread the cost."""
        others = (each for each in self.connections if isinstance(each, _Connection) and each is not self)
        waiting = sorted((each for each in others if each._is_idle() or each.cycle.more_body), key=lambda c: c._since)
        for dropped in waiting[: CONNECTIONS_MAX // 20] or [self]:
            self.connections.discard(dropped)
            dropped.transport.abort()

    def data_received(self, data: bytes) -> None:
        if self._head_bytes is not None:
            self._head_bytes += len(data)
        super().data_received(b"")  # ends the wait between requests
        self._parse(data)
        if self._head_bytes is not None and self._head_bytes > HEAD_BYTES_MAX and not self.transport.is_closing():
            super().send_400_response(f"The request line and headers exceed {HEAD_BYTES_MAX:,} bytes.\n")

    def _parse(self, data: bytes) -> None:
        """The parser skips the body of a request with `Upgrade`, which Java's HttpClient sends to every http:// URL."""
        while data:
            try:
                self.parser.feed_data(data)
                return
            except httptools.HttpParserError:
                self.send_400_response("")
                return
            except httptools.HttpParserUpgrade as upgrade:
                if not self._plain_head:  # CONNECT, after which nothing is HTTP
                    return
                data, self._plain_head = self._plain_head + data[upgrade.args[0] :], b""
                self.parser = httptools.HttpRequestParser(self)
                self.parser.set_dangerous_leniencies(lenient_data_after_close=True)  # as uvicorn does

    def _head_without_upgrade(self) -> bytes:
        start = b"%s %s HTTP/%s" % (self.parser.get_method(), self.url, self.parser.get_http_version().encode())
        headers = [name + b": " + value for name, value in self.headers if name != b"upgrade"]
        return b"\r\n".join([start, *headers, b"", b""])

    def send_400_response(self, msg: str) -> None:
        """Name the usual causes of a request that cannot be parsed."""
        super().send_400_response(
            "This is not a valid HTTP request. Percent-encode spaces and non-ASCII text in the URL, "
            "and use https:// only if the server has a certificate.\n"
        )

    def eof_received(self) -> bool:  # type: ignore[override]
        """Still answer a client that closes its sending side after a request, as `nc` does."""
        if self.scheme == "https" or self._is_idle() or self.cycle.more_body or self.cycle.response_started:
            return False
        self.cycle.keep_alive = False
        return True

    def on_headers_complete(self) -> None:
        self._head_bytes = None
        if self.parser.should_upgrade() and self.parser.get_method() != b"CONNECT":
            self._plain_head = self._head_without_upgrade()
        else:
            super().on_headers_complete()

    def on_message_complete(self) -> None:
        self._head_bytes = 0
        if not self._plain_head:
            super().on_message_complete()

    def on_response_complete(self) -> None:
        self._since = time.monotonic()
        super().on_response_complete()

    def _is_idle(self) -> bool:
        return self.cycle is None or self.cycle.response_complete

    def abort_if_stalled(self, now: float) -> None:
        """Close the connection if it has waited STALL_SECONDS for its client to send a request or to read."""
        unsent, self._unsent = self._unsent, self.transport.get_write_buffer_size()
        if unsent != self._unsent or not (unsent or self._is_idle()):
            self._since = now
        elif now - self._since > STALL_SECONDS:
            self.transport.abort()
