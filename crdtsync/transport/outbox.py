"""The send queue of one link: thread-safe, bounded in bytes, and drained in batches."""

from __future__ import annotations

from collections import deque
from threading import Lock

BATCH_MESSAGES = 256  # most messages batched into one frame; bounds the receiver's decoding time


class Outbox:
    """A queue between `send`, called on any thread, and the link's writer.

    A frame counts against the limit until `written` is called, because it occupies memory until then.
    """

    def __init__(self, bytes_max: int, batch_bytes: int) -> None:
        self._bytes_max, self._batch_bytes = bytes_max, batch_bytes
        self._lock = Lock()
        self._frames: deque[tuple[bytes, int]] = deque()  # (frame, uncompressed size)
        self._bytes = 0
        self._awake = False  # the writer has been woken and will check the queue before it sleeps
        self._closed = False

    @property
    def queued_bytes(self) -> int:
        """Bytes that are queued or being written."""
        return self._bytes

    def put(self, frame: bytes, expanded: int = 0) -> bool | None:
        """Queue a frame. Return whether the writer must be woken, or None if the queue is closed.

        Overflow closes the queue, but a frame always fits in an empty one. `expanded` is the uncompressed size of a
        compressed frame. Batching uses it because the receiver limits the uncompressed size of a batch.
        """
        with self._lock:
            if self._closed:
                return None
            if self._frames and self._bytes + len(frame) > self._bytes_max:
                self._closed = True
                return None
            self._frames.append((frame, expanded or len(frame)))
            self._bytes += len(frame)
            wake, self._awake = not self._awake, True
            return wake

    def take(self) -> tuple[bytes, int]:
        """Return the next batch as one frame, and its message count. (b"", 0) means that the writer may sleep."""
        with self._lock:
            if not self._frames:
                self._awake = False
                return b"", 0
            frame, size = self._frames.popleft()
            batch = [frame]
            while self._frames and len(batch) < BATCH_MESSAGES and size + self._frames[0][1] <= self._batch_bytes:
                frame, more = self._frames.popleft()
                size += more
                batch.append(frame)
        return (batch[0] if len(batch) == 1 else b"".join(batch)), len(batch)

    def written(self, size: int) -> None:
        """Record that `size` bytes returned by `take` have been written."""
        with self._lock:
            self._bytes -= size

    def close(self) -> None:
        """Reject further frames. Queued frames can still be taken."""
        with self._lock:
            self._closed = True
