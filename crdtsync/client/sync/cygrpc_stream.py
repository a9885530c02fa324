"""A low-latency request-response stream, driven by the calling thread through gRPC's Cython layer.

grpc's own streams pass each request and response between threads four times in total, which costs more than the
message. This stream is built like grpc's blocking unary calls instead: operations on a call with its own completion
queue (see `grpc._channel`). That layer is private. If it is not as expected, `begin` returns None and the caller falls
back to a regular stream.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import grpc

from crdtsync.client.core.failures import CallFailed, failed
from crdtsync.support.clock import monotonic

POLL_INTERVAL = 0.05  # seconds between checks for a timed-out request or an idle stream
Metadata = tuple[tuple[str, str], ...]


def begin(
    channel: Any, method: str, metadata: Metadata, idle: float, may_end: Callable[[], bool]
) -> CygrpcStream | None:
    """Open a stream on a synchronous channel, or return None if unsupported. Raises ValueError if it is closed."""
    try:
        from grpc._cython import cygrpc

        first = (cygrpc.SendInitialMetadataOperation(metadata, 0), cygrpc.ReceiveInitialMetadataOperation(0))
        last = (cygrpc.ReceiveStatusOnClientOperation(0),)
        operations = ((first, "first"), (last, "last"))
        call = channel._channel.segregated_call(0, method.encode(), None, None, None, None, operations, None)
        return CygrpcStream(cygrpc, call, idle, may_end)
    except (ImportError, AttributeError, TypeError):
        return None


class CygrpcStream:
    """A stream for one caller at a time. A monitor thread cancels it on a timeout or when it is idle."""

    ended = False  # an ended stream is only noticed when the next request fails

    def __init__(self, cygrpc: Any, call: Any, idle: float, may_end: Callable[[], bool]) -> None:
        """After `idle` seconds without a request, the stream is cancelled if `may_end()` is true."""
        self._call, self._idle, self._may_end = call, idle, may_end
        self._send, self._receive = cygrpc.SendMessageOperation, cygrpc.ReceiveMessageOperation(0)
        self._message = cygrpc.OperationType.receive_message
        self._status = cygrpc.OperationType.receive_status_on_client
        self._due = 2  # outstanding completions, initially the metadata and the status
        # False while `_due` may be wrong, because Ctrl-C can arrive between a gRPC step and its update. Waiting for one
        # event too many would read a queue that gRPC has freed, so it is better to leak a few KB.
        self._counted = True
        self._until: float | None = None  # the deadline of the request in flight
        self._used = monotonic()
        self._timed_out = False
        self._cancelled = threading.Event()
        threading.Thread(target=self._monitor, name="crdtsync-lane", daemon=True).start()

    def exchange(self, request: bytes, timeout: float) -> bytes:
        """Send a request and return its response. Raises CallFailed, after which the stream is unusable."""
        self._counted = False
        begun = self._call.operate((self._send(request, 0), self._receive), "message")
        self._due += begun
        self._counted = True
        if not begun:
            raise CallFailed("the stream has ended", maybe_applied=False)
        self._until = monotonic() + timeout
        return self._answered()

    def _answered(self) -> bytes:
        while True:
            self._counted = False
            event = self._call.next_event()
            self._due -= 1
            self._counted = True
            for operation in event.batch_operations:
                kind = operation.type()
                if kind == self._message:
                    answer: bytes | None = operation.message()
                    if answer is not None:
                        self._until, self._used = None, monotonic()
                        return answer
                elif kind == self._status:
                    failure = CallFailed("no answer in time") if self._timed_out else failed(_Status(operation))
                    failure.timed_out = failure.timed_out or self._timed_out
                    raise failure

    def end(self) -> None:
        """End the stream. No request is in flight, so cancelling is enough."""
        self.cancel()

    def cancel(self) -> None:
        """Cancel the stream, discarding messages in flight."""
        self._call.cancel(grpc.StatusCode.CANCELLED.value[0], "the client has ended the stream")
        self._cancelled.set()

    def _monitor(self) -> None:
        wait = POLL_INTERVAL
        while not self._cancelled.wait(wait):
            now, until = monotonic(), self._until
            wait = POLL_INTERVAL if until is None else max(0.0, min(POLL_INTERVAL, until - now))
            if until is not None and now >= until:
                self._timed_out, wait = True, POLL_INTERVAL
                self._call.cancel(grpc.StatusCode.CANCELLED.value[0], "no answer in time")
            elif until is None and now - self._used >= self._idle and self._may_end():
                self.cancel()
        # Drain the remaining completions, which arrive at once after a cancel, so that gRPC frees the call.
        while self._counted and self._due:
            self._call.next_event()
            self._due -= 1


class _Status:
    """The final status of a call, with the interface that `failed` expects."""

    def __init__(self, operation: Any) -> None:
        self._operation = operation

    def code(self) -> grpc.StatusCode:
        number = self._operation.code()
        return next((code for code in grpc.StatusCode if code.value[0] == number), grpc.StatusCode.UNKNOWN)

    def details(self) -> str:
        details = self._operation.details()
        return details.decode(errors="replace") if isinstance(details, bytes) else details or ""

    def trailing_metadata(self) -> Any:
        return self._operation.trailing_metadata()
