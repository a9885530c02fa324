"""Counting and logging of the errors that a store raises."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable

from crdtsync.errors import CrdtsyncError

log = logging.getLogger("crdtsync.storage")


class ErrorCounter:
    """A context manager that counts and logs each CrdtsyncError passing through it.

    This is a class because a generator-based context manager would add a tenth to the cost of a synced write.
    """

    __slots__ = ("_counters", "_node")

    def __init__(self, counters: Counter[str], node: Callable[[], str]) -> None:
        self._counters, self._node = counters, node

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: object) -> None:
        if isinstance(error, CrdtsyncError):
            self.count(error)

    def count(self, error: CrdtsyncError) -> None:
        """Increment the error's counter and log it."""
        error.counted = True
        self._counters[error.counter] += 1
        log.warning("%s: %s", self._node(), error, extra={"error": error.counter})
