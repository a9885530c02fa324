"""Live queries: the result of a query, and then each result that differs from the one before."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from crdtsync.errors import CrdtsyncError
from crdtsync.query.results import Rows
from crdtsync.support.clock import monotonic
from crdtsync.support.iterators import AsyncClosingIterator, ClosingIterator

WAIT_MAX = 1.0  # s of one wait for a change; a key expires without one, and a caller may lose its permission


class Seen(NamedTuple):
    """The last result that a caller has. Both parts are empty before the first."""

    version: bytes = b""  # of the tables on one node; while it stays the same, the query need not run
    digest: bytes = b""  # of the rows


class Update(NamedTuple):
    """The answer to a caller that has seen a result."""

    rows: Rows | None  # None: they are the same
    seen: Seen


class _Results:
    def __init__(self, ended: Callable[[], bool]) -> None:
        self._ended = ended
        self._seen = Seen()
        self._closed = False

    @property
    def closed(self) -> bool:
        """Whether it, or its node or client, has been closed."""
        return self._closed or self._ended()

    def close(self) -> None:
        """End the iteration. A reader that is waiting returns within a second."""
        self._closed = True

    def _raise_unless_closed(self, error: CrdtsyncError) -> None:
        if not self.closed:
            raise error

    def _take(self, update: Update) -> Rows | None:
        self._seen = update.seen
        return None if self._closed else update.rows


def _left(deadline: float | None) -> float:
    return WAIT_MAX if deadline is None else max(0.0, min(WAIT_MAX, deadline - monotonic()))


class Live(_Results, ClosingIterator[Rows]):
    """An iterator of a query's results, and a context manager. It ends when it, or its node or client, is closed.

    A slow reader skips results and gets the latest. Only one thread may read from it; any thread may call `close`.
    """

    def __init__(self, poll: Callable[[Seen, float], Update], ended: Callable[[], bool]) -> None:
        """`poll` waits up to some seconds for a result other than the one seen."""
        super().__init__(ended)
        self._poll = poll

    def next(self, timeout: float | None = None) -> Rows | None:
        """Return the next result, or None if there is none within `timeout` seconds or the query is closed.

        The first call returns the present result. Raises what `sql` raises, and can be called again after that.
        """
        deadline = None if timeout is None else monotonic() + timeout
        while not self.closed:
            try:
                rows = self._take(self._poll(self._seen, _left(deadline)))
            except CrdtsyncError as error:
                self._raise_unless_closed(error)
                return None
            if rows is not None or not _left(deadline):
                return rows
        return None


class AsyncLive(_Results, AsyncClosingIterator[Rows]):
    """Variant of Live for `async for` and `async with`."""

    def __init__(self, poll: Callable[[Seen, float], Awaitable[Update]], ended: Callable[[], bool]) -> None:
        super().__init__(ended)
        self._poll = poll

    async def next(self, timeout: float | None = None) -> Rows | None:
        """Async variant of Live.next. Cancelling it loses no result."""
        deadline = None if timeout is None else monotonic() + timeout
        while not self.closed:
            try:
                rows = self._take(await self._poll(self._seen, _left(deadline)))
            except CrdtsyncError as error:
                self._raise_unless_closed(error)
                return None
            if rows is not None or not _left(deadline):
                return rows
        return None
