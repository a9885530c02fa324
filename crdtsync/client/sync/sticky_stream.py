"""Sticky streams ("lanes" in the metadata): consecutive single writes reuse one ApplyStream.

Starting and ending a gRPC call costs both sides several times as much as a message on an open stream. So after a few
small writes in a row, the following ones use a stream. It carries one write at a time, so no write queues behind
another and a response cannot be matched to the wrong write. A write that finds the stream busy makes a unary call.

The semantics are those of a unary call: each request has its request id and names the node's incarnation, a rejection
raises the same error, and a broken stream leaves the outcome of the write unknown.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from google.protobuf.message import DecodeError

from crdtsync.client.core.effects import UnaryCall
from crdtsync.client.core.failures import CallFailed, refused
from crdtsync.client.core.nodes import Instance
from crdtsync.client.sync.bidi_stream import BidiStream
from crdtsync.errors import ServerBusy, WaitTimeout
from crdtsync.support.clock import monotonic
from crdtsync.transport.pb import data_pb2 as pb

METADATA = (("crdtsync-lane", "1"),)  # lets the node reject the stream, since the client can fall back
IN_A_ROW = 8  # consecutive writes before a stream is worth opening
REQUEST_BYTES = 8192  # larger requests use a unary call
AGE_MAX = 60.0  # seconds before a stream is replaced, so that a node's request to reconnect takes effect
PAUSE = 10.0  # seconds without a stream after the node rejected one as busy


class StickyStream:
    """The reusable stream from one client to one node. Thread-safe."""

    def __init__(self, begin: Callable[[Callable[[], bool]], BidiStream], idle: float) -> None:
        """`begin(may_end)` opens a stream, which calls `may_end` after `idle` seconds without a write."""
        self._begin, self._idle = begin, idle
        self._busy = threading.Lock()
        self._stream: BidiStream | None = None
        self._instance: Instance | None = None  # the incarnation that the stream goes to
        self._streak = 0  # consecutive writes so far
        self._last = self._opened_at = self._not_before = 0.0

    def exchange(self, step: UnaryCall) -> bytes | None:
        """Send an Apply and return its response, or None if it needs a unary call instead. Raises CallFailed."""
        if len(step.request) > REQUEST_BYTES or not self._busy.acquire(blocking=False):
            return None
        try:
            stream, fresh = self._current(step.node.instance)
            return None if stream is None else self._answer(stream, step, fresh)
        finally:
            self._busy.release()

    def _current(self, instance: Instance) -> tuple[BidiStream | None, bool]:
        """Return the stream, opening one if it is due, or None; and whether it was just opened."""
        now = monotonic()
        self._streak = self._streak + 1 if now - self._last < self._idle else 0
        self._last = now
        stream = self._stream
        if stream is not None and instance is self._instance and now - self._opened_at < AGE_MAX and not stream.ended:
            return stream, False
        self._end()
        if self._streak < IN_A_ROW or now < self._not_before:
            return None, False
        self._opened_at, self._instance = now, instance
        self._stream = stream = self._begin(self._may_end)
        return stream, True

    def _answer(self, stream: BidiStream, step: UnaryCall, fresh: bool) -> bytes | None:
        answered = False
        try:
            answer = stream.exchange(step.request, step.timeout)
            failure = _refusal(answer)
            answered = failure is None or failure.final
        except CallFailed as lost:
            if fresh and isinstance(lost.error, ServerBusy):
                self._not_before = self._opened_at + PAUSE
                return None
            failure = _lost(lost)
        finally:
            if not answered:  # a late response, or a rejection of all later requests, must not reach another write
                self._stream, self._last = None, 0.0
                stream.cancel()
        if failure is not None:
            raise failure
        return answer

    def _may_end(self) -> bool:
        """Detach the idle stream unless a write is using it. Return whether it may end."""
        if not self._busy.acquire(blocking=False):
            return False
        self._stream = None
        self._busy.release()
        return True

    def _end(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.end()

    def close(self) -> None:
        """End the stream, unless a write is using it. That write fails when the channel closes."""
        if self._busy.acquire(blocking=False):
            try:
                self._end()
            finally:
                self._busy.release()


def _refusal(answer: bytes) -> CallFailed | None:
    """Return the rejection in a response, if there is one."""
    try:
        response = pb.ApplyResponse.FromString(answer)
    except DecodeError:
        return None  # reported later, when the response is parsed
    return refused(response.error) if response.HasField("error") else None


def _lost(failure: CallFailed) -> CallFailed:
    """Classify a stream failure. WaitTimeout means that the node applied the write but could not respond."""
    return CallFailed(failure.text) if isinstance(failure.error, WaitTimeout) else failure
