"""Lets the readers work while a busy two-way flow waits for its system, and not before.

Between two writes the flow confirms one batch and plans the next, under the pipeline's lock.  A reader that came in
between would delay the next write, and leave the processor idle during it.
"""

from __future__ import annotations

import threading
import time

GIVE_WAY_MAX = 0.05  # s
HEAD_START = 0.003  # s that a connector typically needs to build the request for a batch


class WriteTurns:
    """Any thread may call."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._expected: dict[str, float] = {}  # by flow, until when the readers wait for its next write

    def expect_write(self, flow: str) -> None:
        """The flow has written a full batch, so it probably has another."""
        with self._changed:
            self._expected[flow] = time.monotonic() + GIVE_WAY_MAX

    def begin_write(self, flow: str) -> None:
        with self._changed:
            if self._expected.pop(flow, None) is not None:
                self._changed.notify_all()

    def give_way(self) -> None:
        """Wait until the next write of some flow has begun, if one is expected, but no longer than GIVE_WAY_MAX."""
        with self._changed:
            left = max(self._expected.values(), default=0) - time.monotonic()
            has_begun = left > 0 and self._changed.wait(left)
        if has_begun:
            time.sleep(HEAD_START)
