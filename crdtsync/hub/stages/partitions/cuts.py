"""Holds the main hub's streams at a *cut*: a moment at which all partitions have the same whole transactions."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from crdtsync.hub.stages.core.worker import WAKE, Worker

OPEN_SECONDS = 30.0  # for which the rest of a source's transaction is awaited
STILL_SECONDS = 5.0  # for which a reader waits for a cut, before it lets the streams go on
EVENTS_AHEAD = 15_000  # of a round in progress, so that the next can still take all that is due


class Cuts:
    """A stream is *uneven* while its partitions may have different parts of it, or half a transaction."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._uneven: dict[str, float] = {}  # by system, since when
        self._interrupted: set[str] = set()  # the systems that stay uneven until they are attached again
        self._unstored: dict[str, float] = {}  # by system, since when the main hub has yet to store its part of a page
        self.resumed_at: dict[str, float] = {}  # by system, when it was last attached after an interruption
        self._parcels = 0  # that are on their way
        self._holders = 0  # writers and readers that wait for a cut, or work at it
        self._since_cut = Counter[str]()  # by the system that is written to, the events that have come since
        self._in_round: set[str] = set()

    # -- for dispatchers

    def before_page(self, system: str, events: int, worker: Worker) -> None:
        """Wait while the stream is held."""
        with self._changed:
            while system not in self._uneven and self._is_held() and not worker.stopping:
                self._changed.wait(WAKE)
            self._uneven.setdefault(system, time.monotonic())
            self._since_cut.update(dict.fromkeys(self._since_cut, events))
            self._changed.notify_all()

    def _is_held(self) -> bool:
        return self._holders > 0 or any(self._since_cut[target] > EVENTS_AHEAD for target in self._in_round)

    def after_page(self, system: str, *, is_even: bool) -> None:
        """`is_even`: all partitions have been sent the same whole transactions."""
        with self._changed:
            if is_even and system not in self._interrupted:
                self._uneven.pop(system, None)
            self._changed.notify_all()

    def interrupt(self, system: str) -> None:
        """A partition may have missed a parcel, or it is not known what they have."""
        with self._changed:
            self._interrupted.add(system)
            self._uneven.setdefault(system, time.monotonic())

    def attached(self, system: str, *, is_even: bool) -> None:
        with self._changed:
            if system in self._interrupted:
                self.resumed_at[system] = time.time()
            self.interrupt(system)
            self._interrupted.discard(system)
            self.after_page(system, is_even=is_even)

    def note_own_part(self, system: str, *, is_stored: bool) -> None:
        with self._changed:
            if is_stored:
                self._unstored.pop(system, None)
            else:
                self._unstored.setdefault(system, time.monotonic())
            self._changed.notify_all()

    def count_parcels(self, change: int) -> None:
        with self._changed:
            self._parcels += change
            self._changed.notify_all()

    # -- for derived entities

    @contextmanager
    def still(self, sources: set[str], is_stopping: Callable[[], bool]) -> Iterator[bool]:
        """Hold the streams of `sources` at a cut that the main hub's entities share.  Gives False if none has come."""
        with self._changed:
            self._holders += 1
        try:
            yield self._await_cut(sources, is_stopping)
        finally:
            with self._changed:
                self._holders -= 1
                self._changed.notify_all()

    def _await_cut(self, sources: set[str], is_stopping: Callable[[], bool]) -> bool:
        """A source that has long been inside a transaction is not waited for, since that holds the other streams."""
        began = time.monotonic()
        with self._changed:
            while True:
                open_since = [
                    since for system, since in (*self._uneven.items(), *self._unstored.items()) if system in sources
                ]
                if not (open_since or self._parcels):
                    return True
                if time.monotonic() > min([began, *open_since]) + STILL_SECONDS or is_stopping():
                    return False
                self._changed.wait(WAKE)

    # -- for writers

    def wait_for_events(self, target: str, timeout: float) -> None:
        with self._changed:
            self._since_cut[target] += 0
            self._changed.wait_for(lambda: self._since_cut[target], timeout)

    def _awaits_any(self, sources: set[str]) -> bool:
        now = time.monotonic()
        return any(system in sources and now < since + OPEN_SECONDS for system, since in self._uneven.items())

    @contextmanager
    def round(self, target: str, sources: set[str], worker: Worker) -> Iterator[Callable[[], None]]:
        """Wait for a cut in the streams of `sources`.  They stay there until the given function is called."""
        is_holding, deadline = True, time.monotonic() + OPEN_SECONDS

        def release() -> None:
            nonlocal is_holding
            with self._changed:
                self._holders, is_holding = self._holders - is_holding, False
                self._changed.notify_all()

        with self._changed:
            self._holders += 1
            while (self._parcels or self._awaits_any(sources)) and time.monotonic() < deadline and not worker.stopping:
                self._changed.wait(WAKE)
            self._since_cut[target] = 0
            self._in_round.add(target)
        try:
            yield release
        finally:
            with self._changed:
                self._in_round.discard(target)
                release()
