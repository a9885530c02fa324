"""A connector's use of the sessions of its system.

It borrows a session for each request, and keeps it while a transaction is open or a `held` block lasts.  In other ways
it behaves like one connection: until it is closed, it reaches one running server, and fails once its session is lost.
So the hub still checks who a database is after each interruption.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Generic

from msgspec import Meta
from msgspec.structs import astuple

from crdtsync.hub.connectors.descriptions import about
from crdtsync.hub.connectors.sql.fences import Fence
from crdtsync.hub.connectors.sql.hub_marks import REPLACED
from crdtsync.hub.connectors.sql.pool import Exhausted, Loan, Pool, S, pool_for

CONNECTIONS = 4  # the stream's, one for each of two duties, and one for a task that needs a second
Connections = Annotated[
    int,
    Meta(ge=CONNECTIONS, le=256),
    about(
        "How many connections each process of the hub may open to this database, including the connection "
        "that reads the stream of changes."
    ),
]
SILENCE_MIN = 2.0  # s.  With a shorter `timeout`, the server would take a busy hub for a silent one
WAIT_MIN = 60.0  # s for a free session
# How each end finds that a line is dead: TCP probes it after so many seconds of rest, at this interval, so many times.
KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, KEEPALIVE_COUNT = 15, 5, 3
DEAD_LINE_SECONDS = KEEPALIVE_IDLE + KEEPALIVE_COUNT * KEEPALIVE_INTERVAL


def silence_seconds(timeout: float) -> float:
    """Return the time after which the server ends a session that holds locks, if it hears nothing from the hub."""
    return max(float(timeout), SILENCE_MIN)


class Borrower(Generic[S]):
    """The base of a connector's `Database`.  One thread uses it at a time."""

    def __init__(self, settings: Any, folder: Path, fence: Fence) -> None:
        self.fence = fence
        self.process: Hashable = None  # once it is set, every session must have it as its `process`
        self._pool: Pool[S] = pool_for((folder, fence.system, astuple(settings)), settings.connections)
        self._connections: int = settings.connections
        self._wait_seconds = max(2 * settings.timeout, WAIT_MIN)
        self._loan: Loan[S] | None = None
        self._holds = 0  # the `held` blocks that use the loan
        self._last: S | None = None  # the session of the latest loan, until `close`
        self._has_failed = False  # something has, during the latest loan
        self._apart: dict[S, Callable[[], None]] = {}  # from `_open_apart`, each with what closes it
        self._skips_fence = False

    def _connect(self) -> S:
        raise NotImplementedError

    def _enter_fence(self, session: S) -> None:
        """Mark a session with the present term, in place of any other."""
        raise NotImplementedError

    def _end_sessions(self, session: S, abandoned: list[S]) -> None:
        """Use a session to end others of the same server, as far as they still exist there."""
        raise NotImplementedError

    def _outage(self, message: str) -> Exception:
        """Return the client library's error for a failed connection, which no caller blames on a table or a row."""
        raise NotImplementedError

    @property
    def connections_needed(self) -> int:
        """A system that is only written has no stream."""
        return self._connections if any(flow.inbound for flow in self.fence.flows) else self._connections - 1

    @contextmanager
    def held(self) -> Iterator[Any]:
        """Use one session for all requests within the block, and yield its connection.

        Other tasks use the session afterwards, so the block undoes its settings.  It must not wait for another task.
        """
        loan = self._loan or self._borrow()
        session = self.session
        self._holds += 1
        try:
            yield session.connection
        except Exception:
            self._has_failed = True
            raise
        finally:
            if self._loan is loan:
                self._holds -= 1
                if not (self._holds or session.in_transaction):
                    self._give_back()

    @property
    def session(self) -> S:
        """The session that it holds.  Outside `held` it is the latest, which serves only for facts about the server."""
        if self._last is None:
            with self.held():
                pass
        assert self._last is not None
        return self._last

    @contextmanager
    def unfenced(self) -> Iterator[None]:
        """For reads before the hub knows who answers.  The fence would create a table there, and end sessions."""
        self._skips_fence = True
        try:
            yield
        finally:
            self._skips_fence = False

    def close(self) -> None:
        """A session that has just failed is closed too, since a new one may have new privileges or another server."""
        if self._last is not None and (self._loan is not None or self._has_failed):
            self._last.is_retired = True
        self._give_back()
        self._last, self._has_failed = None, False
        while self._apart:
            self.close_apart(next(reversed(self._apart)))
        self._pool.leave(self)

    def _open_apart(self, connect: Callable[[], S], *, is_stream: bool) -> S:
        """Open a session that is never lent.  Unless it is the stream's, it takes a place in the pool."""
        with self.held():  # this ends the last stream's session, which may still have its place on the server
            pass
        borrow_new = partial(self._new_loan, connect, needs_new=True)
        loan = self._pool.open_stream(connect, borrow_new) if is_stream else borrow_new()
        session = loan.session
        assert session is not None
        session.is_retired = True
        self._apart[session] = partial(self._pool.close_stream if is_stream else self._pool.give_back, loan)
        try:
            self._admit(session)
        except BaseException:
            self.close_apart(session)
            raise
        return session

    def close_apart(self, session: S) -> None:
        """Close a session from `_open_apart`, if it is still open."""
        if (close := self._apart.pop(session, None)) is not None:
            close()

    def _borrow(self) -> Loan[S]:
        self._require_unbroken()
        loan = self._new_loan(self._connect)
        session = loan.session
        assert session is not None
        try:
            self._require_unbroken()  # the pool may have found the loss only now
            self._admit(session)
            self._end_abandoned(session)
        except BaseException:
            self._pool.give_back(loan)
            raise
        self._loan, self._last, self._has_failed = loan, session, False
        return loan

    def _new_loan(self, connect: Callable[[], S], *, needs_new: bool = False) -> Loan[S]:
        try:
            return self._pool.borrow(self, self.fence.term(), connect, self._wait_seconds, needs_new=needs_new)
        except Exhausted:
            raise self._outage("The hub's connections are all in use. If this lasts, raise `connections`") from None

    def _require_unbroken(self) -> None:
        if self._last is not None and self._last.is_lost:
            raise self._outage("The connection was lost")

    def _admit(self, session: S) -> None:
        if session.process != (self.process or (self._last or session).process):
            session.is_retired = True
            raise self._outage(REPLACED)
        if self._skips_fence or (term := self.fence.term()) is None:
            return
        stores_token = self.fence.stores_token(term)
        if session.term is not term or (stores_token and not session.has_stored_token):
            try:
                self._enter_fence(session)
            except BaseException:
                session.is_retired = True  # it may have half of the marks
                raise
            session.term, session.has_stored_token = term, stores_token

    def _end_abandoned(self, session: S) -> None:
        """They may still hold the replication slot, and count against the role's limit."""
        if not (abandoned := [each for each in self._pool.take_abandoned() if each.process == session.process]):
            return
        try:
            self._end_sessions(session, abandoned)
        finally:
            for each in abandoned if session.fileno() is None else ():
                self._pool.abandon(each)

    def _give_back(self) -> None:
        loan, self._loan, self._holds = self._loan, None, 0
        if loan is not None:
            self._pool.give_back(loan)
