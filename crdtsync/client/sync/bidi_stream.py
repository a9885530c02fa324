"""A bidirectional gRPC stream with a blocking interface."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator
from typing import Any

import grpc

from crdtsync.client.core.failures import CallFailed, failed
from crdtsync.errors import CrdtsyncError
from crdtsync.support.portable.waits import take, waitable


def cancel(stream: Any) -> None:
    """Cancel a gRPC stream from another thread. Ctrl-C on the main thread could leave gRPC's locks held."""
    try:
        threading.Thread(target=stream.cancel, name="crdtsync-cancel", daemon=True).start()
    except RuntimeError:  # the interpreter is shutting down
        stream.cancel()


class BidiStream:
    """A stream that a background thread opens and reads, so that Ctrl-C never interrupts gRPC's own code."""

    def __init__(
        self,
        open: Callable[[Iterator[bytes]], Any],
        idle: float | None = None,
        may_end: Callable[[], bool] | None = None,
    ) -> None:
        """`open` starts the call. After each `idle` seconds without a request, the stream ends if `may_end()`."""
        self.ended = False  # no more responses will come
        self._idle, self._may_end = idle, may_end
        self._requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._answers: queue.SimpleQueue[bytes | CallFailed] = queue.SimpleQueue()
        self._open, self._cancelled = open, False
        self._stream: Any = None
        self._thread = threading.Thread(target=self._receive, name="crdtsync-stream", daemon=True)
        try:
            self._thread.start()
        except BaseException:  # including Ctrl-C: no other code could cancel this stream
            self.cancel()
            raise

    def send(self, request: bytes) -> None:
        """Queue a request. It is sent when flow control allows."""
        self._requests.put(request)

    def _outgoing(self) -> Iterator[bytes]:
        while True:
            try:
                request = self._requests.get(timeout=waitable(self._idle))
            except queue.Empty:
                if self._may_end is None or self._may_end():
                    return
            else:
                if request is None:
                    return
                yield request

    def _receive(self) -> None:
        try:
            self._stream = stream = self._open(self._outgoing())
            if self._cancelled:
                stream.cancel()
            for answer in stream:
                self._answers.put(answer)
            failure = CallFailed("the node has ended the stream")
        except grpc.RpcError as error:
            failure = failed(error)
        except (CrdtsyncError, ValueError) as error:  # the client or its channel was closed concurrently
            failure = CallFailed(str(error), maybe_applied=False)
        self.ended = True
        self._answers.put(failure)

    def next(self, timeout: float) -> bytes:
        """Return the next response. Raises CallFailed."""
        try:
            answer = take(self._answers, timeout)
        except queue.Empty:
            failure = CallFailed("no answer in time")
            failure.timed_out = True
            raise failure from None
        if isinstance(answer, CallFailed):
            raise answer
        return answer

    def exchange(self, request: bytes, timeout: float) -> bytes:
        """Send a request and return its response. No other request may be in flight. Raises CallFailed."""
        self.send(request)
        return self.next(timeout)

    def end(self) -> None:
        """Half-close the stream. It ends once the node has answered the requests already sent."""
        self._requests.put(None)

    def cancel(self) -> None:
        """Cancel the stream, discarding messages in flight."""
        self._cancelled = True
        self._requests.put(None)
        if self._stream is not None:
            cancel(self._stream)

    def close(self) -> None:
        """Cancel the stream and wait for its thread."""
        self.cancel()
        self._thread.join()
