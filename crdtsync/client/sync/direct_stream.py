"""A bidirectional gRPC stream that its caller's thread drives itself.

A stream of grpcio's public interface passes each message through three threads, which costs the client four times as
much. This one uses what grpcio makes its own blocking calls with: a call that has a completion queue to itself.
"""

from __future__ import annotations

import math
from typing import Any

import grpc
from grpc._cython import cygrpc

from crdtsync.client.core.failures import CallFailed, failure_of
from crdtsync.support.clock import monotonic

CODE_NAMES = {code.value[0]: code.name for code in grpc.StatusCode}
HEADERS_SENT, HEADERS_RECEIVED, PROBE, EXCHANGE, STATUS = range(5)  # the tags of operations


def can_stay_open() -> bool:
    """Return whether such a stream may be left idle.

    With GRPC_ENABLE_FORK_SUPPORT=1, a forked child waits until every call of the parent has been driven to its end.
    """
    return not cygrpc.is_fork_support_enabled()


class DirectStream:
    """A stream on which each request has one response. One thread uses it at a time, but any may `expire` it."""

    def __init__(self, channel: Any, path: str, metadata: tuple[tuple[str, str], ...]) -> None:
        """Raises ValueError if the channel is closed."""
        self.deadline = math.inf  # of the present exchange. gRPC has none for one message, so the owner must watch it
        # The events to come. gRPC frees the queue after the last, or if a signal handler raises, and a wait would then
        # crash. So this is empty while gRPC's code runs, and stays empty if that is interrupted.
        self._due = {HEADERS_SENT, HEADERS_RECEIVED, STATUS}
        self._status: Any = None
        batches = (
            ((cygrpc.SendInitialMetadataOperation(metadata, 0),), HEADERS_SENT),
            ((cygrpc.ReceiveInitialMetadataOperation(0),), HEADERS_RECEIVED),
            ((cygrpc.ReceiveStatusOnClientOperation(0),), STATUS),
        )
        defaults = cygrpc.PropagationConstants.GRPC_PROPAGATE_DEFAULTS
        self._call = channel._channel.segregated_call(defaults, path.encode(), None, None, metadata, None, batches)

    def has_ended(self) -> bool:
        """Return whether gRPC knows that no more responses will come. It does not wait."""
        self._run((), PROBE)  # which completes at once, after the events that are queued already
        return STATUS not in self._due

    def exchange(self, request: bytes, timeout: float) -> bytes:
        """Send a request and return its response. Raises CallFailed. After any exception, `close` the stream."""
        receiving = cygrpc.ReceiveMessageOperation(0)
        self.deadline = monotonic() + timeout
        self._run((cygrpc.SendMessageOperation(request, 0), receiving), EXCHANGE)
        response: bytes | None = receiving.message()
        if response is None:
            self._wait_for(STATUS)
            raise self._failure()
        self.deadline = math.inf
        return response

    def _run(self, operations: tuple[Any, ...], tag: int) -> None:
        due, self._due = self._due, set()
        if due and self._call.operate(operations, tag):
            due.add(tag)
        self._due = due
        self._wait_for(tag)

    def _wait_for(self, tag: int) -> None:
        while tag in self._due:
            due, self._due = self._due, set()
            event = self._call.next_event()
            due.remove(event.tag)
            self._due = due
            if event.tag == STATUS:
                self._status = event.batch_operations[0]

    def _failure(self) -> CallFailed:
        status = self._status
        if status.code() == cygrpc.StatusCode.ok:
            return CallFailed("the node has ended the stream")
        return failure_of(CODE_NAMES.get(status.code(), "UNKNOWN"), status.details(), status.trailing_metadata())

    def expire(self) -> None:
        """End the stream, and make the present exchange fail as a call does at its deadline."""
        self._call.cancel(cygrpc.StatusCode.deadline_exceeded, "Deadline Exceeded")

    def close(self) -> None:
        """End the stream, and free it."""
        self._call.cancel(cygrpc.StatusCode.cancelled, "The client has ended the stream.")
        for tag in list(self._due):
            self._wait_for(tag)
