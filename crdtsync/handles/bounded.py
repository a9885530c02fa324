"""Handles of the bounded counter and its reservations."""

from __future__ import annotations

import uuid
from types import TracebackType

from crdtsync.datatypes import bounded, reservations
from crdtsync.handles.backoff import patiently
from crdtsync.handles.base import Handle
from crdtsync.handles.batches import CURRENT
from crdtsync.rows import times
from crdtsync.rows.amounts import check_amount
from crdtsync.rows.times import Duration

RESERVATION_TTL = 60.0  # s


def seconds_to_wait(timeout: Duration | None) -> float | None:
    """A call's timeout in seconds.  An open batch takes it over, since its operations run at its end."""
    if timeout is None:
        return None
    seconds, batch = times.duration_us(timeout, "timeout") / 1e6, CURRENT.get()
    if batch is not None and (batch := batch.of(batch.writer)) is not None:
        batch.timeout = max(seconds, batch.timeout or 0.0)
    return seconds


class BoundedCounter(Handle):
    """A counter that never goes below zero, on any node and under any partition: stock that cannot be oversold."""

    __slots__ = ()
    CODE = bounded.CODE

    def increment(self, n: int = 1) -> None:
        """Add `n`, 0 or more.  Raises NegativeStep, InvalidValue, CounterOverflow."""
        if amount := self._checked(check_amount, n):
            self._write(bounded.INCREMENT, self._place, amount)

    def decrement(self, n: int = 1, *, timeout: Duration | None = None) -> None:
        """Take `n`, or raise Insufficient and take nothing.  It is on disk when the call returns.

        By default it fails at once if the counter holds less than `n`, and waits up to two seconds if other nodes hold
        the rights (then the error is a RightsElsewhere).  With `timeout` it waits so many seconds in both cases.
        Inside a batch, the end of the batch waits and raises.
        """
        patiently(lambda: self._decrement(n), self._checked(seconds_to_wait, timeout))

    def _decrement(self, n: int) -> None:
        if amount := self._checked(check_amount, n):
            self._write(bounded.DECREMENT, self._place, amount)

    def reserve(
        self, n: int = 1, *, ttl: Duration = RESERVATION_TTL, id: str | None = None, timeout: Duration | None = None
    ) -> Reservation:
        """Take `n` as `decrement` does, but give it back unless it is committed within `ttl` seconds.

        Reserving again under the `id` of an open or committed reservation that the node knows takes nothing more.
        """
        chosen = new_id(id)
        patiently(lambda: self._reserve(chosen, n, ttl), self._checked(seconds_to_wait, timeout))
        return Reservation(self, chosen)

    def _reserve(self, id: str, n: int, ttl: Duration) -> None:
        self._checked(reservations.check_id, id)
        arguments = self._arguments(id, self._checked(check_amount, n), self._checked(times.duration_us, ttl) / 1e6)
        self._write(bounded.RESERVE, self._place, arguments)

    def commit(self, id: str) -> None:
        """Make a reservation final, on the node that made it; repeating that within an hour is harmless.

        Raises ReservationEnded if it has expired or was released, ReservationElsewhere on another node.
        """
        self._write(bounded.COMMIT, self._place, self._encode(id))

    def release(self, id: str) -> None:
        """Give a reservation back; nothing happens if there is none.

        Raises ReservationEnded after a commit, ReservationElsewhere on another node than the one that made it.
        """
        self._write(bounded.RELEASE, self._place, self._encode(id))

    def reclaim(self, node: str) -> int:
        """Take over the rights of a node that was evicted or has left; returns their amount.

        Call it on one node only, once that node is known to be down for good: what it sold and did not replicate is
        sold again.  Raises MembershipMisuse while it is a member, BatchMisuse inside a batch.
        """
        amount: int = self._backend.call(bounded.RECLAIM, self._place, self._encode(node))
        return amount

    @property
    def value(self) -> int:
        """What is left on all nodes together, as far as it is known here, without what is reserved."""
        return int(self._backend.value(self._place))

    @property
    def reserved(self) -> int:
        """The sum of the open reservations."""
        return int(self._backend.view(self._place, "reserved"))

    @property
    def rights(self) -> dict[str, int]:
        """{node name: what it can spend without asking}."""
        return dict(self._backend.view(self._place, "rights"))


def new_id(id: str | None) -> str:
    """The id given for a reservation, or a random one."""
    return uuid.uuid4().hex if id is None else id


class Reservation:
    """An amount that is held.  As a context manager it commits at the end of the block, or releases on an exception."""

    def __init__(self, counter: BoundedCounter, id: str) -> None:
        self._counter, self.id = counter, id

    def commit(self) -> None:
        """See BoundedCounter.commit."""
        self._counter.commit(self.id)

    def release(self) -> None:
        """See BoundedCounter.release."""
        self._counter.release(self.id)

    def __enter__(self) -> Reservation:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None:
            self.commit()
        else:
            self.release()

    def __repr__(self) -> str:
        return f"<reservation {self.id!r} of {self._counter!r}>"
