"""The blocking watcher: a background thread receives responses and queues their changes for the reader.

After a lost connection it resumes from the last token, at the same node or the next, for as long as it is open.
`status()["counters"]["watch_reconnects"]` counts the reconnects.
"""

from __future__ import annotations

import os
import queue
import threading
import time
from collections import deque

from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.watch import READ_AHEAD, WatchState
from crdtsync.client.sync.connection import Connection, Responses
from crdtsync.errors import Closed, CrdtsyncError, Forked
from crdtsync.handles import Change
from crdtsync.support.clock import monotonic
from crdtsync.support.iterators import ClosingIterator
from crdtsync.support.portable.waits import take, wait_until, waitable

PUT_INTERVAL = 0.1  # seconds between checks whether the watcher was closed, while the thread is blocked


class Received:
    """The changes of one response, and the resume token that follows them."""

    __slots__ = ("changes", "token")

    def __init__(self, changes: list[Change], token: str) -> None:
        self.changes, self.token = changes, token


class RemoteWatcher(ClosingIterator[Change]):
    """An iterator over changes, created by `watch`."""

    def __init__(
        self, conn: Connection, bucket: str | None, prefix: str, after: str | None, values: bool, records: bool = False
    ) -> None:
        self.bucket = bucket  # None: all buckets
        self._conn = conn
        self._state = WatchState(conn.caller, bucket, prefix, after, values, records)
        # None only wakes the reader
        self._queue: queue.Queue[Received | None] = queue.Queue(READ_AHEAD)
        self._current: deque[Change] = deque()  # the rest of the response that is being returned
        self._token = self._next_token = after or ""  # resume tokens: now, and once `_current` is drained
        self._stream: Responses | None = None
        self._started = threading.Event()
        self._closed = False
        self._process = os.getpid()  # a forked child has no background thread, and its locks may be held forever
        self._finished = False  # the background thread has ended
        self._error: Exception | None = None  # why it ended
        self._thread = threading.Thread(target=self._receive, name="crdtsync-watch", daemon=True)
        time_left = conn.caller.time_left()
        try:
            self._thread.start()
            self._await_start(time_left)
        except BaseException:  # including Ctrl-C: no other code could close this watcher
            self.close()
            raise

    def _await_start(self, time_left: float) -> None:
        """Wait until the node has started the watch; no later change is missed. Raises what prevents the start."""
        if not wait_until(self._started.wait, time_left):
            raise self._state.start_timeout()
        first = self._queue.get()
        if first is None:
            raise self._error or self._conn.refused(Closed("The client has been closed.", hint="Connect again."))
        self._load(first)

    # -- background thread

    def _receive(self) -> None:
        try:
            while not (self._closed or self._conn.caller.closed):
                self._pause(self._follow())
        except Exception as error:
            if not self._conn.caller.closed:  # otherwise closing the client caused the error
                self._error = error
        self._finished = True
        self._wake()

    def _wake(self) -> None:
        try:
            self._queue.put_nowait(None)
        except queue.Full:
            pass  # the reader cannot be waiting on a full queue
        self._started.set()

    def _follow(self) -> float:
        """Read one stream until it ends. Return the seconds to wait before reconnecting."""
        caller = self._conn.caller
        try:
            instance, _, _ = self._conn.run(caller.make(self._state.locate))
        except CrdtsyncError as error:
            return self._state.delay_after_error(error)
        try:
            self._stream = self._conn.answers(instance.node, "Watch", self._state.request(instance))
            if self._closed:
                self._stream.cancel()
            for response in self._stream:
                self._put(Received(self._state.decode(response, instance), self._state.token))
        except CallFailed as failure:
            if self._closed or caller.closed:
                return 0.0
            caller.lost(instance.node, failure)
            return self._state.delay_after_failure(failure, instance.node)
        return 0.0 if self._closed else caller.backoff(1)  # a graceful end: the node is stopping

    def _pause(self, seconds: float) -> None:
        until = monotonic() + seconds
        while not self._closed and (left := until - monotonic()) > 0:
            time.sleep(min(left, PUT_INTERVAL))

    def _put(self, received: Received) -> None:
        if not received.changes and self._started.is_set() and not self._queue.empty():
            return  # drop a heartbeat if the reader is behind
        while not (self._closed or self._conn.caller.closed):
            try:
                self._queue.put(received, timeout=PUT_INTERVAL)
                break
            except queue.Full:
                continue
        self._started.set()

    # -- reader

    def next(self, timeout: float | None = None) -> Change | None:
        """Return the next change, or None after `timeout` seconds or at the end. Raises SlowConsumer or Forked."""
        if os.getpid() != self._process and not self._closed:
            text = "This process was forked after the watcher was made; only the parent may use it."
            raise self._conn.refused(Forked(text))
        deadline = None if timeout is None else monotonic() + timeout
        while not self._current:
            if self._closed or (self._finished and self._queue.empty()):
                self._finish()
                return None
            try:
                left = None if deadline is None else max(0.0, deadline - monotonic())
                received = take(self._queue, left)
            except queue.Empty:
                return None
            if received is not None:
                self._load(received)
        change = self._current.popleft()
        if not self._current:
            self._token = self._next_token
        return change

    def _finish(self) -> None:
        self.close()
        error, self._error = self._error, None
        if error is not None:
            raise error

    def _load(self, received: Received) -> None:
        self._current.extend(received.changes)
        self._next_token = received.token
        if not self._current:
            self._token = self._next_token

    @property
    def token(self) -> str:
        """A token that covers all changes returned so far. Pass it as `after` to resume."""
        return self._token

    @property
    def pending(self) -> int:
        """The number of responses that have been received and are waiting to be read."""
        return self._queue.qsize()

    @property
    def closed(self) -> bool:
        """Whether the watcher has been closed."""
        return self._closed

    def close(self) -> None:
        """Close the watcher and wake a waiting reader."""
        if self._closed:
            return
        self._closed = True
        if os.getpid() != self._process:
            return
        if self._stream is not None:
            self._stream.cancel()
        self._wake()
        if self._thread.is_alive() and threading.current_thread() is not self._thread:
            self._thread.join(waitable(self._conn.caller.config.attempt_timeout))
