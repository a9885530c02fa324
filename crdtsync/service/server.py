"""`serve` and `Server`: start and stop the gRPC listeners of a node."""

from __future__ import annotations

import asyncio
import atexit
import logging
import os
import threading
import weakref
from collections.abc import Callable, Coroutine
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Unpack

import grpc.aio

from crdtsync.config import KIB, ServeConfig, check_can_serve, is_socket, make_serve_config, milliseconds
from crdtsync.errors import Closed, InvariantViolated
from crdtsync.handles import cache_calls
from crdtsync.replication import peers as states
from crdtsync.security.credentials import ServerCredentials
from crdtsync.security.loopback import loopback_address
from crdtsync.service.admin import Admin
from crdtsync.service.cache import NAME as CACHE
from crdtsync.service.cache import CacheMethod
from crdtsync.service.data import Data
from crdtsync.service.directory import endpoints, publish
from crdtsync.service.gate import Gate, on_loopback
from crdtsync.service.interceptor import Interceptor
from crdtsync.service.listener import Listener, bind
from crdtsync.service.local.at_once import at_once
from crdtsync.service.workers import Workers
from crdtsync.service.wrong_port import WrongPort
from crdtsync.settings.keywords import ServeSettings
from crdtsync.support.portable.waits import waitable
from crdtsync.transport.descriptors import connection_limit
from crdtsync.transport.loop import LOOP_THREAD, check_process, shared_loop

if TYPE_CHECKING:
    from crdtsync.node.node import Node
    from crdtsync.service.health import Health
    from crdtsync.service.local.listener import LocalListener
    from crdtsync.support.portable.socket_owners import Address

log = logging.getLogger("crdtsync.service")
aio: Any = grpc.aio  # the published stubs describe a different API
PACKAGE = "crdtsync.v1"
DATA, ADMIN = f"{PACKAGE}.Data", f"{PACKAGE}.Admin"
LOOP_TIMEOUT = 30.0  # seconds allowed for opening ports, and for stopping on top of `grace`
RPCS_BEYOND = 64  # calls that gRPC admits beyond calls_max, so that they get ServerBusy; it rejects the rest itself

_running: weakref.WeakSet[Server] = weakref.WeakSet()
METADATA_BYTES_MAX = 16 * KIB  # of one call's headers
STREAMS_MIN = 512  # concurrent calls that one connection may have, or half of calls_max if that is more, beside watches
HANDSHAKE_TIMEOUT = 10.0  # seconds in which a new connection must complete the HTTP/2 handshake
CONNECTION_IDLE_MAX = 600.0  # seconds without a call after which a connection is closed
PING_INTERVAL_MIN = 5.0  # seconds; a client that pings more often is disconnected


def serve(node: Node, *, on_stop: Callable[[], None] | None = None, **settings: Unpack[ServeSettings]) -> Server:
    """Serve a node over gRPC. docs/guide/client.md#the-grpc-api describes the calls.

    `settings` are the fields of crdtsync.ServeConfig. `serve` is the address of the Data service (default
    "127.0.0.1:0"). `admin`, "unix:/path" or "host:port", adds a listener that also has the Admin service. `on_stop` is
    called on a new thread when an operator calls Stop; without it, Stop is rejected.

    The server runs until `stop` or until the node is closed. Raises ConfigError, InsecureAddress, ListenFailed, Closed
    or Forked.
    """
    server = Server(node, make_serve_config(settings), on_stop)
    server.start()
    return server


class Server:
    """The gRPC server of a node. Thread-safe. As a context manager, it stops on exit."""

    def __init__(
        self, node: Node, config: ServeConfig, on_stop: Callable[[], None] | None = None,
        local: LocalListener | None = None,
    ) -> None:  # fmt: skip
        """Set up the Data and Admin services. With `local`, offer them on the directory's socket as well."""
        check_process()
        node.local.check()
        self._node, self.config, self._on_stop = node, config, on_stop
        self._local = local
        self.address = self.admin_address = ""
        self._workers = Workers(node.local, config.workers)
        self._gate = Gate(node)
        self._calls = Interceptor(node.local, config, node.tls is not None, self._gate, partial(endpoints, node))
        self._data = Data(node, config, self._calls, self._workers)
        self._listeners: list[Listener] = []
        self._servers: list[Any] = []
        self._health: list[Health] = []
        self._lock, self._process = threading.RLock(), os.getpid()  # reentrant: a signal handler may call `stop` again
        self._state = "new"  # new -> running -> stopped

    # -- starting

    def start(self) -> None:
        """Open the listeners. Called by `serve`."""
        _check_thread()
        with self._lock:
            if self._state != "new":
                raise Closed("The server has been started before.")
            self._loop = shared_loop()
            try:
                self._await(self._open(), LOOP_TIMEOUT)
                self._node.attach(self)
                self.state_changed(self._node.state)  # it may have changed since the ports were opened
                self._node.local.holdings.listeners[self._placement_changed] = None
                publish(self._node, self.address)
            except BaseException:
                self._state = "stopped"
                self._await(self._shut_down(0.0), LOOP_TIMEOUT)
                raise
            self._state = "running"
        _running.add(self)

    async def _open(self) -> None:
        offered = {DATA: self._data.handlers()}
        if self.config.serve:
            self.address = await self._listen("serve", self.config.serve, offered)
        if not self.config.admin and self._local is None:
            return
        admin = Admin(self._node, self.config, self._calls, self._workers, self._on_stop).handlers()
        if self.config.admin:
            self.admin_address = await self._listen("admin", self.config.admin, {**offered, ADMIN: admin})
        if self._local is not None:
            by_path = {f"/{ADMIN}/{name}": handler for name, handler in admin.items()}
            cache = CacheMethod(self._node, self._calls, self._workers, self._gate)
            by_path |= dict.fromkeys((cache_calls.METHOD, cache_calls.READ_METHOD), cache.handler)
            attempt = partial(at_once, self._node.local, self._calls, self._gate.guard.registry)
            attempts = {
                "Apply": attempt("Data.Apply", self._data.applier.at_once, writes=True),
                "Read": attempt("Data.Read", self._data.queries.at_once, writes=False),
                "Scan": attempt("Data.Scan", self._data.scan_at_once, writes=False, streams=True),
                cache_calls.METHOD: attempt(CACHE, partial(cache.at_once, True), writes=True),
                cache_calls.READ_METHOD: attempt(CACHE, partial(cache.at_once, False), writes=False),
            }
            await self._local.open(offered[DATA] | by_path, attempts, self.config)

    async def _listen(self, what: str, address: str, offered: dict[str, dict[str, Any]]) -> str:
        """Start one gRPC server and return the address that it is bound to."""
        from crdtsync.service.health import Health, offer_reflection  # a shared directory needs no extra

        check_can_serve(what, address, self._node.config)
        server = aio.server(
            options=server_options(self.config, what),
            maximum_concurrent_rpcs=self.config.calls_max + self.config.watchers_max + RPCS_BEYOND,
        )
        health = Health(offered)
        health.offer(server)
        offer_reflection(server, offered)
        server.add_generic_rpc_handlers((WrongPort(self._node),))
        await health.set(self._is_ready())
        # Each listener needs its own credentials, since reloading credentials work for only one port.
        credentials = None if self._node.tls is None else ServerCredentials(self._node.tls).grpc
        listener = bind(server, what, address, self.config.insecure, credentials)
        is_plain_tcp = credentials is None and not is_socket(what, address)
        loopback = loopback_address(listener.address) if is_plain_tcp else None
        handlers = Handlers(self._node.local.store.counters, offered, loopback)
        server.add_generic_rpc_handlers((handlers,))  # consulted last
        self._listeners.append(listener)
        self._servers.append(server)
        self._health.append(health)
        await server.start()
        log.info("%s: serves %s at %s", self._node.name, ", ".join(offered), listener.address)
        return listener.address

    # -- called by the node (`crdtsync.node.node.Attached`)

    def status(self) -> dict[str, Any]:
        """Return the server's section of `Node.status()`."""
        encryption = "plaintext" if self._node.tls is None else "tls"
        return {
            "address": self.address, "admin_address": self.admin_address, "encryption": encryption,
            "watches": self._data.watching, **self._calls.status(),
        }  # fmt: skip

    def state_changed(self, state: str) -> None:
        """Schedule an update of the health status. It uses the node's state at that time, not `state`."""
        self._loop.call_soon_threadsafe(lambda: self._loop.create_task(self._update_health()))

    def _placement_changed(self) -> None:
        self._loop.call_soon_threadsafe(lambda: self._loop.create_task(self._advertise()))

    async def _advertise(self) -> None:
        if not self._calls.stopping:
            await self._workers.run(publish, self._node, self.address)

    async def _update_health(self) -> None:
        for health in self._health:
            await health.set(not self._calls.stopping and self._is_ready())

    def _is_ready(self) -> bool:
        return self._node.state == states.MEMBER and not self._node.local.start_gate.is_closed

    def close(self) -> None:
        """Stop, because the node is closing."""
        self.stop()

    # -- stopping

    def stop(self, grace: float | None = None) -> None:
        """Reject new calls, end watches, and give running calls `grace` seconds (default `stop_grace`) to finish.

        Calling it again does nothing.
        """
        _check_thread()
        if os.getpid() != self._process:
            return  # in a forked child, the ports, files and loop belong to the parent
        with self._lock:
            state, self._state = self._state, "stopped"
            if state != "running":
                return
            _running.discard(self)
            self._node.detach(self)
            del self._node.local.holdings.listeners[self._placement_changed]
            seconds = self.config.stop_grace if grace is None else grace
            self._await(self._shut_down(seconds), seconds + LOOP_TIMEOUT)
            self._gate.guard.audit.flush(counts=True)

    async def _shut_down(self, grace: float) -> None:
        deadline = self._loop.time() + grace
        self._calls.stop()
        await self._update_health()
        await asyncio.gather(*(each.stop(grace) for each in (*self._servers, self._local) if each is not None))
        await self._calls.drain(deadline)
        for listener in self._listeners:
            listener.remove()
        self._workers.stop()

    def _await(self, work: Coroutine[Any, Any, None], timeout: float) -> None:
        try:
            asyncio.run_coroutine_threadsafe(work, self._loop).result(waitable(timeout))
        except TimeoutError as error:
            raise InvariantViolated(f"The transport's loop has not answered within {timeout} s.") from error

    def __enter__(self) -> Server:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def __repr__(self) -> str:
        return f"<crdtsync server of {self._node.name!r} at {self.address or self.admin_address}>"


def _check_thread() -> None:
    if threading.current_thread().name == LOOP_THREAD:
        raise InvariantViolated("A server cannot be started or stopped from within its own calls.")


class Handlers:
    """Looks up the handler of a method. Unknown methods are counted and get UNIMPLEMENTED."""

    def __init__(self, counters: Any, offered: dict[str, dict[str, Any]], loopback: Address | None) -> None:
        """`loopback` is the listener's address, if that is a loopback port without TLS."""
        self._counters = counters
        self._by_path = {
            f"/{service}/{method}": handler if loopback is None else on_loopback(handler, loopback)
            for service, methods in offered.items()
            for method, handler in methods.items()
        }

    def service(self, handler_call_details: Any) -> Any:
        """Return the handler, or None."""
        handler = self._by_path.get(handler_call_details.method)
        if handler is None:
            self._counters["unknown_methods"] += 1
        return handler


def server_options(config: ServeConfig, what: str) -> list[tuple[str, Any]]:
    """Return the gRPC options: limits on messages, headers and connections. `what` names the address setting."""
    return [
        ("grpc.so_reuseport", 0),
        ("grpc.enable_channelz", 0),
        ("grpc.max_receive_message_length", config.message_bytes_max),
        ("grpc.max_send_message_length", config.message_bytes_max + config.page_bytes),
        ("grpc.max_metadata_size", METADATA_BYTES_MAX),
        ("grpc.absolute_max_metadata_size", METADATA_BYTES_MAX),
        ("grpc.max_concurrent_streams", max(STREAMS_MIN, config.calls_max // 2) + config.watchers_max),
        ("grpc.max_allowed_incoming_connections", connection_limit(what, config.connections_max)),
        ("grpc.server_handshake_timeout_ms", milliseconds(HANDSHAKE_TIMEOUT)),
        ("grpc.max_connection_idle_ms", milliseconds(CONNECTION_IDLE_MAX)),
        ("grpc.max_connection_age_ms", milliseconds(config.connection_age_max)),
        ("grpc.max_connection_age_grace_ms", milliseconds(config.connection_age_grace)),
        ("grpc.keepalive_time_ms", milliseconds(config.keepalive_interval)),
        ("grpc.keepalive_timeout_ms", milliseconds(config.keepalive_timeout)),
        ("grpc.http2.ping_timeout_ms", milliseconds(config.keepalive_timeout)),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.min_ping_interval_without_data_ms", milliseconds(PING_INTERVAL_MIN)),
        ("grpc.http2.max_ping_strikes", 2),
    ]


@atexit.register
def _stop_all() -> None:
    for server in list(_running):
        server.stop(0.0)
