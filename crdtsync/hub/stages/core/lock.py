"""The lock under which records are changed."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack


class FairLock:
    """A reentrant lock that a busy thread cannot take again before one that waits, as it can a plain one."""

    def __init__(self) -> None:
        self._lock, self._turnstile = threading.Lock(), threading.Lock()
        self._owner, self._depth = 0, 0

    def __enter__(self) -> None:
        if self._owner != threading.get_ident():
            with self._turnstile:
                self._lock.acquire()
            self._owner = threading.get_ident()
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth:
            self._owner = 0
            self._lock.release()


class AtomicLock:
    """Holds a lock, and then replication too if that is needed.

    Its holder sees no other node's rows arrive, and other nodes get all that it writes at once.
    """

    def __init__(self, lock: FairLock, hold: Callable[[], AbstractContextManager[None]]) -> None:
        self._lock, self._hold = lock, hold
        self._entered: list[ExitStack] = []

    def __enter__(self) -> None:
        with ExitStack() as stack:
            stack.enter_context(self._lock)
            stack.enter_context(self._hold())
            self._entered.append(stack.pop_all())

    def __exit__(self, *_: object) -> None:
        self._entered.pop().close()
