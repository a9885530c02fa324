"""The few sessions that all connectors of one system share within a process.

- One of a system's `connections` is the stream's.  The pool has the others, and opens them as they are needed.
- A hub that has stopped may have abandoned a task whose stream is still open.  Until that is closed, the next stream
  takes one of the other places.
- The tasks of one duty never hold them all, so background work alone holds up neither a delivery nor the stream.  Those
  two may have to take turns on the last session.  Within that rule, tasks are served in the order of their requests.
- A thread that already holds a session, in any pool, goes first and may take the last, since others wait for it.
- A session keeps its place until the server has closed it, because it counts against the server's limits until then.
- The last user that leaves closes all sessions.
"""

from __future__ import annotations

import copy
import math
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar
from weakref import WeakSet

from crdtsync.hub.kit.duties import Duty, current_duty
from crdtsync.hub.kit.terms import Term
from crdtsync.hub.kit.waiting import STOP_LOOK_SECONDS, is_stopping
from crdtsync.support.portable.sockets import is_readable

AGE_MAX = 1800.0  # s.  Only a new session gets the server's new defaults and privileges, or follows a changed address
CLOSE_SECONDS = 1.0  # for the server to close its side
ABANDONED_MAX = 64


class Session:
    """A connection that is set up for the hub.  Each kind of database has a subclass."""

    idle_seconds_max = math.inf  # after which it needs a `ping`, or the server would end it

    def __init__(self, connection: Any, process: Hashable) -> None:
        self.connection = connection
        self.process = process  # tells the running server and its database from any other
        self.opened_at = self.used_at = time.monotonic()
        self.term: Term | None = None  # with which the fence has marked it
        self.has_stored_token = False  # of that term
        self.is_retired = False  # it is not lent again
        self.is_lost = False  # it has ended, although the hub has not closed it

    def fileno(self) -> int | None:
        """Return the descriptor of its socket, or None if the client library has closed that."""
        raise NotImplementedError

    @property
    def in_transaction(self) -> bool:
        raise NotImplementedError

    @property
    def was_denied(self) -> bool:
        """Whether it has lacked a privilege that only a new session could have got since."""
        return False

    def close(self) -> None:
        raise NotImplementedError

    def ping(self) -> None:
        """Show the server that the hub is still there.  A failure closes the connection."""
        raise NotImplementedError

    def has_ended(self) -> bool:
        """Tell without a request whether an idle session is over.  A server speaks unasked only to say so."""
        return (descriptor := self.fileno()) is None or is_readable(descriptor, 0)

    def close_and_wait(self) -> None:
        if (descriptor := self.fileno()) is None:
            self.close()
            return
        with socket.socket(fileno=socket.dup(descriptor)) as remaining, suppress(OSError):
            self.close()
            is_readable(remaining.fileno(), CLOSE_SECONDS)


S = TypeVar("S", bound=Session)


class Exhausted(Exception):
    """No session has become free in time, or the task is stopping."""


class _ThreadLoans(threading.local):
    def __init__(self) -> None:
        self.loans: set[object] = set()


_thread = _ThreadLoans()


@dataclass(eq=False)
class Loan(Generic[S]):
    """A place in the pool, which a task waits for or has."""

    duty: Duty | None = field(default_factory=current_duty.get)  # None for the pool's own work
    of_thread: set[object] = field(default_factory=lambda: _thread.loans)  # all loans that its thread has
    session: S | None = None
    failure: Exception | None = None  # of the attempt to connect for which it has waited


class Pool(Generic[S]):
    def __init__(self, size: int) -> None:
        self._size = size
        self._changed = threading.Condition()
        # RULE: `_idle` and `_lent` together never have more than `_size` entries.
        self._idle: list[S] = []  # the one that was used last is at the end
        self._lent: list[Loan[S]] = []
        self._waiting: list[Loan[S]] = []
        self._streams: list[Loan[S]] = []  # the first has the stream's place, and any other is in `_lent`
        self._users = WeakSet[object]()
        self._stops_pinging: threading.Event | None = None  # while a thread pings
        self._abandoned: deque[S] = deque(maxlen=ABANDONED_MAX)

    def borrow(
        self, user: object, term: Term | None, connect: Callable[[], S], seconds: float, *, needs_new: bool = False
    ) -> Loan[S]:
        """Lend a session, if possible one that has passed the fence for the term.

        Raises Exhausted after so many `seconds`, and the errors of `connect`.
        """
        loan: Loan[S] = Loan()
        self._close_unfit(term, is_for_new_user=user not in self._users)
        with self._changed:
            self._users.add(user)
            self._await_turn(loan, seconds)
            loan.session = self._take_idle(term, needs_new=needs_new)
            self._lent.append(loan)
            loan.of_thread.add(loan)
        if loan.session is None or needs_new:
            self._open(loan, connect)
        return loan

    def give_back(self, loan: Loan[S]) -> None:
        session = loan.session
        if session is not None and not session.is_retired and session.fileno() is None:
            self._note_loss(session)
        with self._changed:
            if session is not None and self._users and not session.is_retired:
                session.used_at = time.monotonic()
                self._idle.append(session)
                self._free(loan)
                return
        try:
            if session is not None:
                session.close_and_wait()
        finally:
            with self._changed:
                self._free(loan)

    def open_stream(self, connect: Callable[[], S], borrow_new: Callable[[], Loan[S]]) -> Loan[S]:
        """Open a session in the stream's place, or with `borrow_new` if that is taken.  `close_stream` closes it."""
        loan: Loan[S] = Loan(None)
        with self._changed:
            if is_free := not self._streams:
                self._streams.append(loan)
        if is_free:
            try:
                loan.session = connect()
            except BaseException:
                self.close_stream(loan)
                raise
        else:
            loan = borrow_new()
            with self._changed:
                self._streams.append(loan)
                self._pass_on_streams_place()
        return loan

    def close_stream(self, loan: Loan[S]) -> None:
        """Close a stream without waiting for the server.  The next loan ends its session there."""
        try:
            if loan.session is not None:
                loan.session.close()
                self.abandon(loan.session)
        finally:
            with self._changed:
                self._streams.remove(loan)
                if loan in self._lent:
                    self._free(loan)
                self._pass_on_streams_place()

    def leave(self, user: object) -> None:
        with self._changed:
            self._users.discard(user)
            if not self._users:
                for session in self._idle:
                    session.is_retired = True
                self._stop_pinging()
            retired = self._withdraw(lambda session: session.is_retired)
        for loan in retired:
            self.give_back(loan)

    @contextmanager
    def spare_place(self) -> Iterator[bool]:
        """Reserve room for one more connection, and yield whether there is any.  The first session always finds it."""
        loan: Loan[S] = Loan(None)
        with self._changed:
            if has_room := self._has_room():
                self._lent.append(loan)
        try:
            yield has_room
        finally:
            if has_room:
                self.give_back(loan)

    def abandon(self, session: S) -> None:
        """Note a session whose end the server may not have seen, as when the line was silent."""
        with self._changed:
            self._abandoned.append(session)

    def take_abandoned(self) -> list[S]:
        with self._changed:
            sessions = list(self._abandoned)
            self._abandoned.clear()
            return sessions

    # -- under the lock

    def _await_turn(self, loan: Loan[S], seconds: float) -> None:
        deadline = time.monotonic() + seconds
        self._waiting.insert(0 if loan.of_thread else len(self._waiting), loan)
        try:
            while next(filter(self._may_borrow, self._waiting), None) is not loan:
                has_changed = self._changed.wait(STOP_LOOK_SECONDS)
                if loan.failure is not None:
                    raise copy.copy(loan.failure)
                if time.monotonic() > deadline or (not has_changed and is_stopping.get()()):
                    raise Exhausted
        finally:
            self._waiting.remove(loan)
            self._changed.notify_all()

    def _may_borrow(self, loan: Loan[S]) -> bool:
        """Only one task at a time tries a server to which there is no session."""
        if not self._lent:
            return True
        if len(self._lent) >= self._size or not self._sessions():
            return False
        return bool(loan.of_thread) or sum(each.duty is loan.duty for each in self._lent) < self._size - 1

    def _sessions(self) -> list[S]:
        return [*self._idle, *(loan.session for loan in self._lent if loan.session is not None)]

    def _has_room(self) -> bool:
        return len(self._idle) + len(self._lent) < self._size

    def _take_idle(self, term: Term | None, *, needs_new: bool) -> S | None:
        """Return None if a new session is the better choice.  One of another term has to pass the fence again."""
        fitting = [each for each in self._idle if term is None or each.term is term]
        fitting = [] if needs_new else fitting or [each for each in self._idle if each.term is None]
        if not fitting and self._has_room():
            return None
        session = fitting[-1] if fitting else self._idle[0]
        self._idle.remove(session)
        return session

    def _withdraw(self, is_wanted: Callable[[S], bool]) -> list[Loan[S]]:
        """Lend some idle sessions to the pool itself."""
        if not (sessions := list(filter(is_wanted, self._idle))):
            return []
        loans = [Loan(None, session=session) for session in sessions]
        self._idle = [each for each in self._idle if each not in sessions]
        self._lent += loans
        return loans

    def _free(self, loan: Loan[S]) -> None:
        self._lent.remove(loan)
        loan.of_thread.discard(loan)
        self._changed.notify_all()

    def _pass_on_streams_place(self) -> None:
        if self._streams and self._streams[0] in self._lent:
            self._free(self._streams[0])

    def _start_pinging(self, seconds: float) -> None:
        if seconds < math.inf and self._stops_pinging is None:
            self._stops_pinging = stop = threading.Event()
            threading.Thread(target=self._ping, args=(seconds, stop), name="hub ping", daemon=True).start()

    def _stop_pinging(self) -> None:
        if self._stops_pinging is not None:
            self._stops_pinging.set()
            self._stops_pinging = None

    # -- with requests, and so outside the lock

    def _open(self, loan: Loan[S], connect: Callable[[], S]) -> None:
        """Fill a place with a new session.  If that reaches another server than the older ones, they are retired."""
        try:
            if loan.session is not None:
                loan.session.close_and_wait()
                loan.session = None
            session = connect()
        except BaseException as error:
            with self._changed:
                self._free(loan)
                if isinstance(error, Exception) and not self._sessions():
                    for waiting in self._waiting:
                        waiting.failure = error
            raise
        with self._changed:
            for older in self._sessions():
                older.is_retired |= older.process != session.process
            loan.session = session
            self._start_pinging(session.idle_seconds_max)
            self._changed.notify_all()

    def _close_unfit(self, term: Term | None, *, is_for_new_user: bool) -> None:
        """Close the idle sessions that are lost or old, and those of an ended term, which its successor would end."""

        def is_unfit(session: S) -> bool:
            is_outdated = session.term is not None and session.term is not term and session.term.is_over
            session.is_retired |= is_outdated or time.monotonic() > session.opened_at + AGE_MAX
            session.is_retired |= is_for_new_user and session.was_denied
            if not session.is_retired and session.has_ended():
                self._note_loss(session)
            return session.is_retired

        with self._changed:
            unfit = self._withdraw(is_unfit)
        for loan in unfit:
            self.give_back(loan)

    def _note_loss(self, session: S) -> None:
        session.is_lost = session.is_retired = True
        self.abandon(session)

    def _ping(self, seconds: float, stop: threading.Event) -> None:
        while not stop.wait(seconds / 4):
            if not self._users:  # they were dropped without being closed
                self.leave(self)
            with self._changed:
                due = self._withdraw(lambda session: time.monotonic() > session.used_at + seconds)
            for loan in due:
                assert loan.session is not None
                loan.session.ping()
                self.give_back(loan)


_pools: dict[Hashable, Pool[Any]] = {}


def pool_for(system: Hashable, connections: int) -> Pool[Any]:
    """Return this process's pool for a system.  It outlasts the connectors, so that it knows their lost sessions."""
    return _pools.get(system) or _pools.setdefault(system, Pool(connections - 1))
