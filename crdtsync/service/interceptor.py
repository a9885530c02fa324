"""The wrapper around every call: admission control, counters, and the mapping of errors to statuses."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import DecodeError, Message

from crdtsync.errors import (
    BadRequest,
    BucketNotHeld,
    CrdtsyncError,
    OtherInstance,
    RefusedRole,
    ServerBusy,
    Unavailable,
    ValueTooLarge,
    WaitTimeout,
)
from crdtsync.security.credentials import caller
from crdtsync.security.identity import ADMINISTRATORS, ROLES
from crdtsync.service.errors import TRAILER, Absent, details, make_error, status_of

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.local import LocalReplica
    from crdtsync.service.gate import Gate

log = logging.getLogger("crdtsync.service")
M = TypeVar("M", bound=Message)
T = TypeVar("T")
Unary = Callable[[bytes, Any], Awaitable[bytes]]
Stream = Callable[[Any], Awaitable[None]]
ServerStream = Callable[[bytes, Any], Awaitable[None]]
HOLDERS_MAX = 8  # holders in one error, which must fit in the trailers
USE_KEYS = frozenset(f"Data.{name}" for name in ("Apply", "ApplyStream", "Read", "Scan", "Sql", "Watch", "Consume"))
LANE = "crdtsync-lane"  # metadata key with which a client of 0.7.0 marks an ApplyStream as a sticky stream
WORK_BYTES_MAX = 128 * 1024 * 1024  # of the requests in progress, not counting streams; one request always fits
STALL_MAX = 60.0  # seconds that a response may wait for the client to read it


class MethodStats:
    """The counters of one method, and the certificate roles that may call it."""

    __slots__ = ("calls", "errors", "name", "roles", "running")

    def __init__(self, name: str) -> None:
        self.name, self.roles = name, ADMINISTRATORS if name.startswith("Admin.") else ROLES
        self.calls = self.errors = self.running = 0


class Interceptor:
    """Wraps and tracks the calls of one server. Its methods run on the event loop."""

    def __init__(
        self, local: LocalReplica, config: ServeConfig, verified: bool, gate: Gate | None = None,
        endpoints: Callable[[Sequence[str]], list[Any]] = lambda names: [],
    ) -> None:  # fmt: skip
        """With `verified`, TCP callers present a certificate, and its role is checked unless `gate` decides.

        `endpoints` looks up the addresses of the holders that an error names.
        """
        self._gate, self._endpoints = gate, endpoints
        self._local, self._config, self._verified = local, config, verified
        self.running = 0
        self._watching = 0  # of those, the calls that wait for changes
        self._bytes = 0  # total size of the unary requests in progress
        self.operations = 0  # applied so far
        self.stopping = False
        self.on_stop: set[Callable[[], None]] = set()
        self._detached: set[asyncio.Future[Any]] = set()  # work that continues after its caller disconnected
        self.stats_by_method: dict[str, MethodStats] = {}

    def stop(self) -> None:
        """Reject new calls and wake those that are waiting."""
        self.stopping = True
        for end in list(self.on_stop):
            end()

    async def drain(self, deadline: float) -> None:
        """Wait for detached work, at most until `deadline` on the loop's clock."""
        if self._detached:
            await asyncio.wait(self._detached, timeout=max(0.0, deadline - asyncio.get_running_loop().time()))
        if self._detached:
            log.warning(
                "%d calls are still running after their callers disconnected; they end with the node.",
                len(self._detached),
            )

    def serialize(self, response: Any) -> bytes:
        """Serialize a response. Raises ValueTooLarge if it exceeds `message_bytes_max`."""
        encoded: bytes = response.SerializeToString()
        if len(encoded) > self._config.message_bytes_max:
            raise ValueTooLarge(
                f"The response takes {len(encoded):,} bytes; the limit is {self._config.message_bytes_max:,}.",
                hint="Ask for less at a time, or raise message_bytes_max of the server.",
            )
        return encoded

    # -- handlers

    def unary(self, name: str, handler: Unary) -> Any:
        """Wrap a unary handler."""
        stats = self.stats_by_method[name] = MethodStats(name)

        async def call(request: bytes, context: Any) -> bytes:
            try:
                return await self.answer(stats, handler, request, context)
            except Exception as error:
                await self._refuse(stats, context, error)
                raise

        return grpc.unary_unary_rpc_method_handler(call)

    async def answer(self, stats: MethodStats, handler: Unary, request: bytes, context: Any) -> bytes:
        """Admit and count a call, and return its handler's response. The caller records an error."""
        self._begin(stats)
        self._bytes += len(request)
        try:
            if self._local.start_gate.is_closed and _waits_for_start(stats, context):
                await self._local.start_gate.wait_async()
            self._admit(stats, context)
            return await handler(request, context)
        finally:
            self._bytes -= len(request)
            self._end(stats)

    def server_stream(self, name: str, handler: ServerStream) -> Any:
        """Wrap a server-streaming handler, which writes its responses to the context."""
        stats = self.stats_by_method[name] = MethodStats(name)

        async def call(request: bytes, context: Any) -> None:
            await self._stream(stats, context, lambda: handler(request, context))

        return grpc.unary_stream_rpc_method_handler(call)

    def bidi_stream(self, name: str, handler: Stream) -> Any:
        """Wrap a bidirectional streaming handler."""
        stats = self.stats_by_method[name] = MethodStats(name)

        async def call(_: Any, context: Any) -> None:
            await self._stream(stats, context, lambda: handler(context))

        return grpc.stream_stream_rpc_method_handler(call)

    def client_stream(self, name: str, handler: Callable[[Any], Awaitable[bytes]]) -> Any:
        """Wrap a client-streaming handler."""
        stats = self.stats_by_method[name] = MethodStats(name)

        async def call(_: Any, context: Any) -> bytes:
            response = b""

            async def run() -> None:
                nonlocal response
                response = await handler(context)

            await self._stream(stats, context, run)
            return response

        return grpc.stream_unary_rpc_method_handler(call)

    async def _stream(self, stats: MethodStats, context: Any, run: Callable[[], Awaitable[None]]) -> None:
        self._begin(stats)
        try:
            if self._local.start_gate.is_closed and _waits_for_start(stats, context):
                await self._local.start_gate.wait_async()
            self._admit(stats, context)
            await run()
        except Exception as error:
            await self._refuse(stats, context, error)
            raise
        finally:
            self._end(stats)

    async def run_detached(self, name: str, work: Coroutine[Any, Any, T]) -> T:
        """Run work that must continue if the caller of method `name` disconnects."""
        task = asyncio.get_running_loop().create_task(work)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            log.info("%s: the caller disconnected; the operation continues", name)
            self._detach(self.stats_by_method[name], task)
            raise

    def _detach(self, stats: MethodStats, task: asyncio.Task[Any]) -> None:
        """Count detached work as a running call until it ends, and record its error, which no caller will see."""

        def ended(_: Any) -> None:
            self._detached.discard(task)
            self._end(stats)
            error = None if task.cancelled() else task.exception()
            if error is not None:
                stats.errors += 1
                self.record_error(error)

        stats.running += 1
        self.running += 1
        self._detached.add(task)
        task.add_done_callback(ended)

    @property
    def instance(self) -> int:
        """The number that pins a request to this incarnation and its current buckets.

        A node that drops a bucket and copies it again may lack writes that it had. The new number makes clients wait
        for their sessions again.
        """
        return (self._local.store.identity.instance + self._local.holdings.version) % 2**64

    def read(self, kind: type[M], data: bytes) -> M:
        """Parse a Data request. Raises BadRequest, or OtherInstance if it names another incarnation."""
        message = read(kind, data)
        self.check_instance(message.instance)  # type: ignore[attr-defined]  # every Data request has it
        return message

    def check_instance(self, meant: int) -> None:
        """Raise OtherInstance if a request names another incarnation."""
        if meant and meant != self.instance:
            raise OtherInstance(f"The call was meant for another node or an earlier run of {self._local.store.node}.")

    # -- admission and counters

    def _begin(self, stats: MethodStats) -> None:
        stats.calls += 1
        stats.running += 1
        self.running += 1

    def _end(self, stats: MethodStats) -> None:
        stats.running -= 1
        self.running -= 1

    def _admit(self, stats: MethodStats, context: Any) -> None:
        admitted = self._gate is not None and self._gate.admit(stats.name, context)
        if not admitted and self._verified and b"ssl" in context.auth_context().get("transport_security_type", ()):
            who = caller(context)
            if who.role not in stats.roles:
                raise RefusedRole(f"{stats.name} is for operators and nodes; the certificate is that of {who}.")
        if self.stopping:
            raise Unavailable("The server is stopping.")
        if self.running - self._watching > self._config.calls_max:
            raise ServerBusy(f"{self._config.calls_max:,} calls are running already.")
        if self._bytes > max(WORK_BYTES_MAX, self._config.message_bytes_max):
            raise ServerBusy(
                f"Requests of {self._bytes:,} bytes are already in progress.", hint="Try again in a moment."
            )

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Count a call that waits for changes towards `watchers_max` instead of `calls_max`. Raises ServerBusy."""
        if self._watching >= self._config.watchers_max:
            raise ServerBusy(f"{self._watching:,} watches, consumers and live queries are running already.")
        self._watching += 1
        try:
            yield
        finally:
            self._watching -= 1

    def admit_sticky_stream(self) -> None:
        """Raise ServerBusy for a sticky stream above half of `calls_max`, so that they cannot starve other calls."""
        most = self._config.calls_max // 2
        if self.running - self._watching > most:
            raise ServerBusy(f"More than {most:,} calls are running.", hint="Make single calls.")

    async def _refuse(self, stats: MethodStats, context: Any, error: Exception) -> None:
        """Count and log an error, and abort the call with its status."""
        if isinstance(error, CallerGone):  # grpc logs a traceback for any other exception from such a call
            raise asyncio.CancelledError
        stats.errors += 1
        message = self.record_error(error)
        trailer = ((TRAILER, message.SerializeToString()),)
        await context.abort(status_of(error), details(message), trailer)

    def record_error(self, error: BaseException) -> Any:
        """Count and log the error of a call or batch, and return its Error message."""
        if isinstance(error, CrdtsyncError):
            self._local.refused(error)
        elif isinstance(error, Absent):
            self._local.store.counters["key_error"] += 1
        else:
            self._local.store.counters["internal_error"] += 1
            log.error("a bug in crdtsync: a call raised an unexpected exception", exc_info=error)
        message = make_error(error, getattr(error, "token", ""))
        if isinstance(error, BucketNotHeld):
            message.holders.extend(self._endpoints(error.holders[:HOLDERS_MAX]))
        return message

    def status(self) -> dict[str, Any]:
        """Return the counters of every method that has been called."""
        methods = {name: stats for name, stats in sorted(self.stats_by_method.items()) if stats.calls}
        return {
            "running": self.running,
            "operations": self.operations,
            "methods": {
                name: {"calls": stats.calls, "errors": stats.errors, "running": stats.running}
                for name, stats in methods.items()
            },
        }


def _waits_for_start(stats: MethodStats, context: Any) -> bool:
    """Return whether a call waits while the node catches up. One on the directory's socket has no other node to try."""
    return stats.name in USE_KEYS and not getattr(context, "is_local", False)


def read(kind: type[M], data: bytes) -> M:
    """Parse a request. Raises BadRequest."""
    message = kind()
    try:
        message.ParseFromString(data)
    except DecodeError:
        raise BadRequest(f"{len(data):,} bytes are not a {kind.__name__}.") from None
    return message


class CallerGone(Exception):
    """The caller has disconnected. This is not a server error, and no status can be sent."""


async def write(context: Any, response: bytes) -> None:
    """Send a response, waiting for flow control. Raises WaitTimeout after `STALL_MAX` seconds, or CallerGone."""
    try:
        async with asyncio.timeout(STALL_MAX):
            await send(context, response)
    except TimeoutError:
        raise WaitTimeout(f"The caller has not read for {STALL_MAX:g} s.") from None


async def send(context: Any, response: bytes) -> None:
    """Like `write`, without a time limit."""
    try:
        await context.write(response)
    except Exception as error:  # grpc raises internal errors here, which differ between releases
        raise CallerGone from error


async def read_next(context: Any) -> bytes | None:
    """Return the next request of a stream, or None at its end. Raises CallerGone."""
    try:
        request = await context.read()
    except Exception as error:
        raise CallerGone from error
    return None if request is grpc.aio.EOF else request


async def confirm(context: Any) -> None:
    """Check that the caller is still connected after its last request. Raises CallerGone.

    To the server, the end of a request stream looks the same whether the caller finished or was killed. Only sending
    something reveals which.
    """
    try:
        await context.send_initial_metadata(())
    except Exception as error:
        raise CallerGone from error
