"""One gRPC stream of requests and their answers, for a thread that sends and waits."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterator
from typing import Any

import grpc

from crdtsync.client.core.failures import CallFailed, failed
from crdtsync.errors import CrdtsyncError


def cancel(stream: Any) -> None:
    """End a gRPC stream.  Another thread does it: ^C, which strikes the main one, could leave gRPC's locks held."""
    try:
        threading.Thread(target=stream.cancel, name="crdtsync-cancel", daemon=True).start()
    except RuntimeError:  # the interpreter is on its way out
        stream.cancel()


class Flow:
    """Requests go out of a queue, a thread begins the call and takes the answers in: ^C strikes neither."""

    def __init__(
        self, open: Callable[[Iterator[bytes]], Any], idle: float | None = None, rests: Callable[[], bool] | None = None
    ) -> None:
        """`open` begins the call.  After every `idle` s of silence `rests` is asked whether no more requests come."""
        self.ended = False  # no answers come any more
        self._idle, self._rests = idle, rests
        self._requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._answers: queue.SimpleQueue[bytes | CallFailed] = queue.SimpleQueue()
        self._open, self._cancelled = open, False
        self._stream: Any = None
        self._thread = threading.Thread(target=self._take_in, name="crdtsync-stream", daemon=True)
        try:
            self._thread.start()
        except BaseException:  # also ^C: nobody else has this stream
            self.cancel()
            raise

    def send(self, request: bytes) -> None:
        """Hand a request over; it leaves when gRPC has room for it."""
        self._requests.put(request)

    def _outgoing(self) -> Iterator[bytes]:
        while True:
            try:
                request = self._requests.get(timeout=self._idle)
            except queue.Empty:
                if self._rests is None or self._rests():
                    return
            else:
                if request is None:
                    return
                yield request

    def _take_in(self) -> None:
        try:
            self._stream = stream = self._open(self._outgoing())
            if self._cancelled:
                stream.cancel()
            for answer in stream:
                self._answers.put(answer)
            failure = CallFailed("the node has ended the stream")
        except grpc.RpcError as error:
            failure = failed(error)
        except (CrdtsyncError, ValueError) as error:  # the client, or its channel, was closed in between
            failure = CallFailed(str(error), taken=False)
        self.ended = True
        self._answers.put(failure)

    def next(self, timeout: float) -> bytes:
        """The next answer.  Raises CallFailed."""
        try:
            answer = self._answers.get(timeout=timeout)
        except queue.Empty:
            failure = CallFailed("no answer in time")
            failure.late = True
            raise failure from None
        if isinstance(answer, CallFailed):
            raise answer
        return answer

    def ask(self, request: bytes, timeout: float) -> bytes:
        """Send a request while none is on the way; its answer.  Raises CallFailed."""
        self.send(request)
        return self.next(timeout)

    def end(self) -> None:
        """No more requests come; the stream ends once the node has answered those that have been sent."""
        self._requests.put(None)

    def cancel(self) -> None:
        """End the stream, whatever is on the way."""
        self._cancelled = True
        self._requests.put(None)
        if self._stream is not None:
            cancel(self._stream)

    def close(self) -> None:
        """As `cancel`; returns when it has ended."""
        self.cancel()
        self._thread.join()
