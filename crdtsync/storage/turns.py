"""Lets writers and a checkpoint take turns with the GIL, while the writers are waiting for checkpoints anyway.

py-lmdb releases the GIL in every call, and a busy writer returns it only after a switch interval. A checkpoint makes
thousands of such calls, so it would stand still until the writers have filled the memory. They would then stand still
while it waits for the disk. With turns, the writers pause for those calls, and run while it sorts and syncs.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from crdtsync.kernels import Writer
from crdtsync.support.clock import monotonic

# Seconds after which the writers end a checkpoint's turn. They gain nothing by ending an ordinary one, of about 0.5 s:
# they would fill the memory, and then stall for the rest of it and for the sync.
TURN_MAX = 1.0
POLL = 0.01  # seconds after which a writer notices the end of a turn that it was not told of


class Turns:
    """Outside `during_checkpoint`, and while checkpoints keep up, `take` and `give` do nothing."""

    def __init__(self, writer: Writer, changed: threading.Condition) -> None:
        self._writer, self._changed = writer, changed
        self._throttle_bytes = writer.dirty_max
        self.throttled = False  # whether a writer was delayed for lack of memory since the last checkpoint began
        self._behind = False  # whether the last checkpoint took turns
        self._active = False
        self._deadline = 0.0

    @contextmanager
    def during_checkpoint(self, is_large: bool) -> Iterator[None]:
        """Begin with the checkpoint's turn, if it is large and writers were delayed since the last small one."""
        self._behind, self.throttled = is_large and (self._behind or self.throttled), False
        try:
            self._active = self._behind
            self.take()
            yield
        finally:
            self.give()
            self._active = False

    def take(self) -> None:
        """Begin the checkpoint's turn: each writer waits before its next write."""
        if self._active:
            self._deadline = monotonic() + TURN_MAX
            self._writer.dirty_max = 0

    def give(self) -> None:
        """End the checkpoint's turn. It does not wait for the store's lock, because the caller may hold the table's."""
        writer = self._writer
        if writer.dirty_max != self._throttle_bytes:
            writer.dirty_max = self._throttle_bytes
            if writer.lock.acquire(False):
                try:
                    self._changed.notify_all()
                finally:
                    writer.lock.release()

    def wait(self) -> None:
        """Return once it is the writers' turn. Call under the store's lock, which waiting releases."""
        deadline = self._deadline
        while self._writer.dirty_max != self._throttle_bytes and self._deadline == deadline:
            if monotonic() < deadline:
                self._changed.wait(POLL)
            else:
                self.give()
