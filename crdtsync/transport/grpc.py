"""The network transport: one bidirectional gRPC stream per link, run on the process's shared event loop.

gRPC carries frames as raw bytes, without serializers. The sending thread encodes them and link.py decodes them. Every
dial uses its own channel, so gRPC neither shares connections nor delays reconnects. The engine handles backoff.
"""

from __future__ import annotations

import asyncio
import atexit
import itertools
import logging
import random
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any

import grpc
import grpc.aio
import msgspec
from google.protobuf.message import DecodeError

from crdtsync.config import SITE_ROLE, Config
from crdtsync.errors import BadIdentity, Closed, CrdtsyncError, InvariantViolated, ListenFailed, Revoked
from crdtsync.replication.messages import Hello, Message, Part
from crdtsync.security.credentials import node_certificate
from crdtsync.security.files import TlsFiles
from crdtsync.security.hello import is_handshake_failure
from crdtsync.security.identity import NAME_BYTES
from crdtsync.security.loopback import TRUST_PORT
from crdtsync.security.revocations import REVOKED, NodeCertificate
from crdtsync.support.portable.processes import after_fork_in_child
from crdtsync.transport import compression
from crdtsync.transport.addresses import CLIENT_PORT, dial_target, resolve_listen_address, server_options
from crdtsync.transport.base import DRAIN_TIMEOUT, BaseTransport, Call, Reply, TransportEvents
from crdtsync.transport.calls import CALL, Callee, Caller
from crdtsync.transport.encryption import ONE_USER, Encryption
from crdtsync.transport.link import Link, Stream
from crdtsync.transport.loop import LOOP_THREAD, check_process, shared_mailbox
from crdtsync.transport.outages import Outages
from crdtsync.transport.pb import replication_pb2 as pb
from crdtsync.transport.resolver import Resolver, grpc_target, is_name
from crdtsync.transport.streams import Incoming, Outgoing, ascii_text, describe_error, offers, plain_address
from crdtsync.transport.wire import encode

aio: Any = grpc.aio  # the published type stubs do not match the API
log = logging.getLogger("crdtsync.transport")
SERVICE, METHOD = "crdtsync.v1.Replication", "Exchange"
EXCHANGE, INTRODUCE = f"/{SERVICE}/{METHOD}", f"/{SERVICE}/Introduce"
UNIMPLEMENTED = "UNIMPLEMENTED: "
DENIED = "PERMISSION_DENIED: "
STATUS_TIMEOUT = 0.5  # seconds; a stream that goes on without headers is of an old release, which the handshake refuses
LOOP_TIMEOUT = 30.0  # seconds; opening a port takes milliseconds, and stopping at most twice DRAIN_TIMEOUT

_running: weakref.WeakSet[GrpcTransport] = weakref.WeakSet()
after_fork_in_child(_running.clear)  # a child has no event loop to stop them on when it exits


class GrpcTransport(BaseTransport):
    """The Transport between processes. See `base.Transport` for the methods."""

    def __init__(self, config: Config, tls: TlsFiles | None = None) -> None:
        """Use the `tls` files if given, otherwise those named in the settings. Raises CertificateError."""
        check_process()
        super().__init__(config)
        self._tls = Encryption(config, tls, self.count)
        self._calls_out, self.calls_in = Caller(config, self._tls), Callee(self, self._tls)
        self._zstd = compression.is_enabled(config)
        self._address = ""
        self._outages = Outages(config)
        self._resolver = Resolver(config.connect_timeout)
        self._numbers = itertools.count(1)
        self._links: dict[int, Link] = {}
        self._dials: set[asyncio.Task[Any]] = set()
        self._state_lock = threading.Lock()
        self._state = "new"  # new -> running -> stopped

    # -- from any thread
    @property
    def address(self) -> str:
        return self._address

    def start(self, events: TransportEvents) -> None:
        self._check_thread()
        config = self._config
        only_dials = config.is_edge or config.is_spoke
        target = "" if only_dials else resolve_listen_address("listen", config.listen, config.anywhere)
        with self._state_lock:
            if self._state != "new":
                raise Closed("The transport has already been started.")
            self._events = events
            self._mailbox = shared_mailbox()
            self._loop = self._mailbox.loop
            if target:
                self._run_on_loop(self._serve(target))
            self._state = "running"
            self._tls.start(self._renew_soon)
        _running.add(self)

    @property
    def encrypted(self) -> bool:
        """Whether links use TLS."""
        return self._tls.files is not None

    def call_soon(self, call: Callable[[], None]) -> None:
        """Run a call on the thread that delivers this transport's events."""
        self._mailbox.call_soon(call)

    def call_later(self, seconds: float, call: Callable[[], None]) -> asyncio.TimerHandle:
        """Like `call_soon`, after a delay. Only that thread may call this."""
        return self._loop.call_later(seconds, call)

    def connect(self, address: str) -> None:
        self._call_soon(self._spawn, self._connect, address)

    def resolve(self, address: str) -> None:
        self._call_soon(self._spawn, self._resolve_seed, address)

    def send(self, link: int, message: Message) -> bool:
        active = self._links.get(link)
        if active is None:
            return False
        if isinstance(message, Hello):
            message = msgspec.structs.replace(message, zstd=self._zstd)
        frame = self.encode_frame(message)
        if frame is None:
            return False
        # A link that compresses finds more repeats in plain columns.
        takes_columns = self._zstd and active.accepts_zstd and not active.is_compressing
        if takes_columns and isinstance(message, Part) and compression.should_compress(message):
            return active.post(self._compressed(message, frame), len(frame))
        return active.post(frame)

    def _compressed(self, part: Part, plain: bytes) -> bytes:
        """Return a chunk's frame with compressed columns, or `plain` if no column gets smaller."""
        rows, compressed = compression.compress(part.rows)
        frame = encode(msgspec.structs.replace(part, rows=rows), compressed) if compressed else plain
        self.count("bytes_before_compression", len(plain))
        self.count("bytes_after_compression", len(frame))
        return frame

    def call(self, address: str, call: Call, timeout: float) -> Reply:
        """See `base.CallTransport`."""
        return self._calls_out.call(address, call, timeout)

    def pause(self, link: int) -> None:
        self._call_soon(lambda: self._on_link(link, Link.pause))

    def resume(self, link: int) -> None:
        self._call_soon(lambda: self._on_link(link, Link.resume))

    def disconnect(self, link: int, reason: str = "") -> None:
        active = self._links.get(link)
        if active is not None:
            active.request_close(reason)

    def stats(self) -> dict[str, Any]:
        links = {
            number: {"address": link.address, "outgoing": link.outgoing, "queued_bytes": link.outbox.queued_bytes,
                     **msgspec.structs.asdict(link.traffic)}
            for number, link in list(self._links.items())
        }  # fmt: skip
        return {
            "address": self._address, "counters": self.copy_counters(), "links": links, "encryption": self._tls.kind,
            "unreachable": self._outages.status(),
        }  # fmt: skip

    def stop(self) -> None:
        self._check_thread()
        with self._state_lock:
            state, self._state = self._state, "stopped"
            if state == "running":
                _running.discard(self)
                self._calls_out.close()
                self._tls.stop(self._renew_soon)
                self._run_on_loop(self._shut_down())

    # -- handing work to the loop
    def _check_thread(self) -> None:
        if threading.current_thread().name == LOOP_THREAD:
            raise InvariantViolated("A transport cannot be started or stopped from its own event callbacks.")

    def _run_on_loop(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine on the loop and wait for it to finish."""
        try:
            asyncio.run_coroutine_threadsafe(work, self._loop).result(LOOP_TIMEOUT)
        except TimeoutError as error:
            raise InvariantViolated(f"The transport's event loop did not respond within {LOOP_TIMEOUT} s.") from error

    def _call_soon(self, call: Any, *arguments: Any) -> None:
        if self._state == "running":
            self._loop.call_soon_threadsafe(call, *arguments)

    def _on_link(self, number: int, call: Any) -> None:
        link = self._links.get(number)
        if link is not None:
            call(link)

    # -- serving
    async def _serve(self, target: str) -> None:
        self._server = aio.server(options=server_options(self._config, self.encrypted))
        self._server.add_generic_rpc_handlers((Handlers(self),))
        try:
            port = self._tls.add_port(self._server, target)
        except RuntimeError as error:
            raise ListenFailed(f"Cannot listen on {target}: {error}.") from error
        self._address = f"{target.rpartition(':')[0]}:{port}"
        await self._server.start()
        self._handshake_watcher = self._loop.create_task(self._watch_handshakes())

    async def _watch_handshakes(self) -> None:
        """Periodically count failed handshakes, which gRPC does not report."""
        while True:
            await asyncio.sleep(2 * self._config.connect_timeout)  # longer than a handshake may take
            self._tls.check_handshakes()

    async def introduce(self, request: bytes, context: Any) -> bytes:
        """Handle `Introduce`: return this node's name, which the caller then verifies with TLS."""
        await self._caller(context)
        return pb.IntroduceResponse(node=self._tls.name).SerializeToString()

    async def _caller(self, context: Any) -> tuple[str, str | None]:
        """Return the calling node's name and edge role. Abort the call if the caller is not a node."""
        try:
            return self._tls.caller(context)
        except (BadIdentity, Revoked) as error:
            self.count(error.counter)
            level = logging.DEBUG if isinstance(error, Revoked) else logging.WARNING  # it may go on dialling for months
            log.log(level, "Rejected a replication link from %s. %s", plain_address(context.peer()), error.message)
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, ascii_text(error.message))
            raise

    async def accept_link(self, context: Any) -> None:
        """Handle `Exchange`: run one incoming link until it ends."""
        node, edge_role = await self._caller(context)
        edge = edge_role is not None  # these links have a limit of their own, so that they cannot lock members out
        limit = self._config.edges_max if edge else self._config.links_max
        incoming = sum(1 for link in self._links.values() if not link.outgoing and (link.edge_role is not None) == edge)
        if self._state == "stopped" or incoming >= limit:
            self.count("links_refused")
            if self._state == "stopped":
                await context.abort(grpc.StatusCode.UNAVAILABLE, "the node is stopping")
            reached = "edges_max" if edge else f"its limit of {limit:,} links"
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, f"the node has reached {reached}")
        is_device = edge and edge_role != SITE_ROLE  # a history takes too much memory for thousands of devices
        ours = offers(self._zstd and not is_device)
        await context.send_initial_metadata(ours)
        certificate = node_certificate(context) if node else None
        stream = Incoming(context, ours)
        await self._run_link(plain_address(context.peer()), False, stream, node, certificate, edge_role)

    async def _run_link(
        self, address: str, outgoing: bool, stream: Stream, node: str, certificate: NodeCertificate | None,
        edge_role: str | None = None,
    ) -> None:  # fmt: skip
        number, refusal = next(self._numbers), partial(self._tls.refusal, certificate)
        link = Link(number, address, outgoing, stream, self._config, self._events, self.count, node, edge_role, refusal)
        self._links[link.number] = link
        self.count("links_opened")
        # The dialling side renews first, because it is the one that reconnects.
        age = self._config.connection_age_max * (random.uniform(0.8, 0.9) if outgoing else random.uniform(0.9, 1.0))
        timer = self._loop.call_later(age, self._renew, link, "connection_age_max") if node else None
        try:
            await link.run()
        finally:
            del self._links[link.number]
            if timer is not None:
                timer.cancel()

    # -- renewing links
    def _renew_soon(self) -> None:
        """Close all links gracefully, at staggered times, after a certificate reload. The dialling side reconnects."""
        self._call_soon(self._renew_all)

    def _renew_all(self) -> None:
        assert self._tls.files is not None
        for link in list(self._links.values()):
            delay = random.uniform(0, self._tls.files.interval)
            self._loop.call_later(delay, self._renew, link, "the certificates have changed")

    def _renew(self, link: Link, reason: str) -> None:
        if link.number in self._links:
            self.count("links_renewed")
            link.close(reason)

    # -- dialling
    def _spawn(self, work: Callable[[str], Coroutine[Any, Any, Any]], address: str) -> None:
        task = self._loop.create_task(work(address))
        self._dials.add(task)
        task.add_done_callback(self._dials.discard)

    async def _resolve_seed(self, name: str) -> None:
        addresses, _ = await self._resolve(name)
        self._tls.resolved(name, addresses)

    async def _resolve(self, name: str) -> tuple[tuple[str, ...], str]:
        addresses, reason = await self._resolver.resolve(name)
        if not reason:
            self._outages.resolved(name)
        self._events.resolved(name, addresses)
        return addresses, reason

    async def _connect(self, address: str) -> None:
        """Dial an address, then run the link until it ends."""
        try:
            target, options = dial_target(address, self._config)
        except CrdtsyncError as error:
            self._report_failure(address, error.message, error.counter, misconfigured=True)
            return
        self._tls.note_plaintext("dials", address)
        if is_name(address) and not self._config.connect_proxy:  # a proxy resolves names itself
            addresses, reason = await self._resolve(address)
            if reason:
                self._report_failure(address, f"UNAVAILABLE: {reason}", "connects_failed", misconfigured=False)
                return
            target = grpc_target(addresses)
        files = self._tls.files
        presented = files and files.material  # a reload may replace it meanwhile
        for host in self._tls.hellos(address):
            node, reason = self._tls.known(address), ""
            if self._tls.files is not None and not node:
                node, reason = await self._fetch_node_name(self._tls.channel(target, options, "", host))
            if not reason:
                reason = await self._open_link(address, self._tls.channel(target, options, node, host), node, host)
            if not reason:
                return
            if not is_handshake_failure(reason):
                break
        if files and presented and reason.startswith(DENIED + REVOKED):
            files.note_revoked(presented, reason.removeprefix(DENIED))
        await self._dial_failed(address, node, reason)

    async def _fetch_node_name(self, channel: Any) -> tuple[str, str]:
        """Call `Introduce`. Return (unverified node name, "") on success and ("", reason) on failure."""
        try:
            call = channel.unary_unary(INTRODUCE)(b"", timeout=self._config.connect_timeout)
            name = pb.IntroduceResponse.FromString(await call).node
            if not 1 <= len(name.encode()) <= NAME_BYTES:
                return "", f"the peer sent the invalid node name {name[:80]!r}"
            return name, ""
        except aio.AioRpcError as error:
            return "", describe_error(error)
        except DecodeError:
            return "", "the peer's response to Introduce cannot be decoded"
        finally:
            await channel.close()

    async def _open_link(self, address: str, channel: Any, node: str, host: str) -> str:
        """Run a link until it ends and return "", or return why it could not be opened."""
        try:
            try:
                certificate = await self._tls.certificate_of(node, address, host)
            except OSError as error:
                return f"UNAVAILABLE: {error}"
            if refusal := self._tls.refusal(certificate):
                return refusal
            ours = offers(self._zstd and (self._config.is_site or not self._config.is_edge))
            call = channel.stream_stream(EXCHANGE)(metadata=ours)
            reason = await self._wait_accepted(call) or self._tls.distrust(address)
            if not reason:
                self._tls.reached(address, node, host)
                self._outages.reached(address)
                stream = Outgoing(call, ours, await call.initial_metadata())
                await self._run_link(address, True, stream, node, certificate)
            return reason
        finally:
            await channel.close()

    async def _dial_failed(self, address: str, node: str, reason: str) -> None:
        self._tls.forget(address)
        if reason.startswith(UNIMPLEMENTED):  # a gRPC server answered, so TLS is not the problem
            reason, misconfigured = _wrong_port(address, reason.removeprefix(UNIMPLEMENTED)), True
        elif REVOKED in reason or reason.endswith((ONE_USER, TRUST_PORT)):
            misconfigured = True
        else:
            reason, misconfigured = await self._tls.explain(address, node, reason)
        self._report_failure(address, reason, "connects_failed", misconfigured)

    async def _wait_accepted(self, call: Any) -> str:
        """Wait for the peer to accept the stream. Return "" on success, otherwise the reason."""
        try:
            async with asyncio.timeout(self._config.connect_timeout):
                if not await call.initial_metadata():  # a refusal has no headers, and its status can come just later
                    ended = asyncio.Event()
                    call.add_done_callback(lambda _: ended.set())
                    with suppress(TimeoutError):
                        await asyncio.wait_for(ended.wait(), 0 if call.done() else STATUS_TIMEOUT)
                if not call.done():
                    return ""
                return f"{(await call.code()).name}: {await call.details()}"
        except TimeoutError:
            return f"no answer within {self._config.connect_timeout} s"
        except aio.AioRpcError as error:
            return describe_error(error)

    def _report_failure(self, address: str, reason: str, counter: str, misconfigured: bool) -> None:
        self.count(counter)
        self._outages.failed(address, reason, misconfigured)
        self._events.connect_failed(address, reason)

    # -- stopping
    async def _shut_down(self) -> None:
        if self._address:
            self._handshake_watcher.cancel()
        self.calls_in.stop()
        for link in list(self._links.values()):
            link.close("stopped")
        deadline = self._loop.time() + DRAIN_TIMEOUT
        while self._links and self._loop.time() < deadline:
            await asyncio.sleep(0.002)
        for dial in list(self._dials):
            dial.cancel()
        await asyncio.gather(*self._dials, return_exceptions=True)
        if self._address:
            await self._server.stop(DRAIN_TIMEOUT)  # returns early if no call is active
        while self._links:
            await asyncio.sleep(0.002)


def _wrong_port(address: str, details: str) -> str:
    """Explain a gRPC server without the replication service. A node's client port names the right one in `details`."""
    if not details.startswith(CLIENT_PORT):
        details = "It may be a node's client port (serve). Use the node's listen address."
    return f"{address} does not accept peers. {details[:400]}"


class Handlers:
    """Routes gRPC calls to the transport. Unknown methods are counted and get UNIMPLEMENTED."""

    def __init__(self, transport: GrpcTransport) -> None:
        self._transport = weakref.ref(transport)

    def service(self, handler_call_details: Any) -> Any:
        transport = self._transport()
        if transport is None:
            return None
        if handler_call_details.method == INTRODUCE and transport.encrypted:
            return grpc.unary_unary_rpc_method_handler(transport.introduce)
        if handler_call_details.method == CALL:
            return grpc.unary_unary_rpc_method_handler(transport.calls_in.handle)
        if handler_call_details.method != EXCHANGE:
            transport.count("unknown_methods")
            return None

        async def exchange(_: Any, context: Any) -> None:
            await transport.accept_link(context)

        return grpc.stream_stream_rpc_method_handler(exchange)


@atexit.register
def _stop_all() -> None:
    for transport in list(_running):
        transport.stop()
