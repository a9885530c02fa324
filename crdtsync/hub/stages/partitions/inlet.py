"""Where a partition takes the parcels of one system's stream: one at a time, from the reader that attached last."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, NamedTuple

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.stages.partitions.parcels import Parcel

WAIT_SECONDS = 1.0  # the longest wait of one call, so that a slow page does not look like a dead node


class Offer(NamedTuple):
    session: str
    parcel: Parcel


class Inlet:
    """The partition's thread calls `take`, and then `finish`.  The methods for the main hub raise Unavailable."""

    def __init__(self, progress: Callable[[list[Any]], tuple[int, Any]]) -> None:
        """`progress` takes the namings of `attach`, and gives its result."""
        self._changed = threading.Condition()
        self._progress, self._session = progress, ""
        self._offer: Offer | None = None  # until it is finished
        self._is_taken = self._is_closed = False
        self._error = ""  # why the session cannot go on

    # -- for the main hub

    def attach(self, session: str, namings: list[Any]) -> tuple[int, Any]:
        """Begin a connection of the stream, which ends any other.  It fails until the partition has these `namings`.

        Returns the serial of the last stored parcel, and the version of the last event that may be stored.
        """
        with self._changed:
            if not self._is_taken:
                self._offer = None
            if not self._changed.wait_for(lambda: self._offer is None or self._is_closed, WAIT_SECONDS):
                raise Unavailable("It is still storing a page.")
            self._session, self._error = session, ""
            self._check(session)
            return self._progress(namings)

    def offer(self, session: str, parcel: Parcel) -> bool:
        """Hand over the next parcel, and `wait` for it."""
        with self._changed:
            self._check(session)
            self._offer = Offer(session, parcel)
            self._changed.notify_all()
        return self.wait(session)

    def wait(self, session: str) -> bool:
        """Whether the last parcel is stored, after at most WAIT_SECONDS."""
        with self._changed:
            self._changed.wait_for(lambda: self._offer is None or self._is_closed, WAIT_SECONDS)
            self._check(session)
            return self._offer is None

    def _check(self, session: str) -> None:
        if self._is_closed:
            raise Unavailable("It has stopped on its node.")
        if session != self._session:
            raise Unavailable("It has started again, or another node reads the system.")
        if self._error:
            raise Unavailable(self._error)

    # -- for the partition

    def take(self, timeout: float) -> Offer | None:
        with self._changed:
            self._is_taken = self._changed.wait_for(lambda: self._offer is not None, timeout)
            return self._offer

    def finish(self, error: str = "") -> None:
        """The parcel that was taken is stored, unless there is an `error`."""
        with self._changed:
            self._offer, self._is_taken, self._error = None, False, error
            self._changed.notify_all()

    def close(self) -> None:
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
