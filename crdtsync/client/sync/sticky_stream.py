"""Sticky streams: consecutive reads and writes reuse one stream of the method Calls.

Starting and ending a gRPC call costs the node about twice as much as a message on an open stream. So after a few
calls in a row, the following ones use a stream. It carries one call at a time, so no call queues behind another and a
response cannot be matched to the wrong call. A call that finds the stream busy is made by itself.

The semantics are the same either way: each request has its request id and names the node's incarnation, a rejection
raises the same error, and a broken stream leaves the outcome of a write unknown.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from google.protobuf.message import DecodeError

from crdtsync.client.core.effects import StreamingCall, UnaryCall
from crdtsync.client.core.failures import CallFailed, refused
from crdtsync.client.core.nodes import Instance
from crdtsync.client.sync.bidi_stream import BidiStream
from crdtsync.kernels import field_pack
from crdtsync.support.clock import monotonic
from crdtsync.transport.pb import data_pb2 as pb

# The start of a SingleCall, for each method that the stream carries.
HEADS = {name: pb.SingleCall(method=name).SerializeToString() for name in ("Apply", "Read", "Scan", "Sql")}
REQUEST = 0x12  # the field tag of SingleCall.request
IN_A_ROW = 8  # consecutive calls before a stream is worth opening
REQUEST_BYTES = 60 * 1024  # with its envelope, such a request is within every node's `message_bytes_max`
AGE_MAX = 60.0  # seconds before a stream is replaced, so that a node's request to reconnect takes effect
PAUSE = 10.0  # seconds without a stream after the node has rejected one, because it is busy or of an earlier release


class StickyStream:
    """The reusable stream from one client to one node. Thread-safe."""

    def __init__(self, begin: Callable[[Callable[[], bool]], BidiStream], idle: float) -> None:
        """`begin(may_end)` opens a stream, which calls `may_end` after `idle` seconds without a call."""
        self._begin, self._idle = begin, idle
        self._busy = threading.Lock()
        self._stream: BidiStream | None = None
        self._instance: Instance | None = None  # the incarnation that the stream goes to
        self._streak = 0  # consecutive calls so far
        self._last = self._opened_at = self._not_before = 0.0

    def exchange(self, step: UnaryCall | StreamingCall) -> bytes | None:
        """Return the first response of a call, or None if it has to be made by itself. Raises CallFailed."""
        fits = step.method in HEADS and len(step.request) <= REQUEST_BYTES
        if not fits or not self._busy.acquire(blocking=False):
            return None
        try:
            stream, fresh = self._current(step.node.instance)
            answer = None if stream is None else self._answer(stream, step, fresh)
        finally:
            self._busy.release()
        return None if answer is None else _response_in(answer)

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

    def _answer(self, stream: BidiStream, step: UnaryCall | StreamingCall, fresh: bool) -> bytes | None:
        try:
            return stream.exchange(HEADS[step.method] + field_pack(REQUEST, step.request), step.timeout)
        except BaseException as error:
            self._stream, self._last = None, 0.0
            stream.cancel()  # a late response must not reach another call
            if not (fresh and isinstance(error, CallFailed) and error.error is not None and not error.maybe_applied):
                raise
            self._not_before = self._opened_at + PAUSE
            return None

    def _may_end(self) -> bool:
        """Detach the idle stream unless a call is using it. Return whether it may end."""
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
        """End the stream, unless a call is using it. That call fails when the channel closes."""
        if self._busy.acquire(blocking=False):
            try:
                self._end()
            finally:
                self._busy.release()


def _response_in(answer: bytes) -> bytes:
    """Return the response in a SingleReply. Raises CallFailed."""
    try:
        message = pb.SingleReply.FromString(answer)
    except DecodeError:
        raise CallFailed("the node has sent a response that cannot be read") from None
    if message.HasField("error"):
        raise refused(message.error)
    return message.response
