"""The asyncio handles of the extension types, such as ranked registers and the ledger."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from typing import Any, Generic

from crdtsync.client.aio.handle_base import AsyncHandle, awaited, documented_as
from crdtsync.handles import DecimalCounter, FWWRegister, Ledger, MaxRegister, MinRegister, RankedRegister, SortedSet
from crdtsync.handles.backoff import retry_refused_async
from crdtsync.handles.base import T
from crdtsync.handles.bounded import RESERVATION_TTL, BoundedCounter, new_id, seconds_to_wait
from crdtsync.rows.times import Duration, Instant


class _AsyncRanked(AsyncHandle, Generic[T]):
    """The base of the ranked registers."""

    __slots__ = ()
    clear = awaited(RankedRegister.clear)

    async def value(self) -> T | None:
        """Return the winning value, or None if there is none."""
        value: T | None = await self._value()
        return value


class AsyncRankedRegister(_AsyncRanked[T]):
    """A register in which the value with the greatest rank wins."""

    __slots__ = ()
    KIND = RankedRegister

    @documented_as(RankedRegister.set)
    async def set(self, value: T, *, rank: Any, ttl: Duration | None = None) -> None:
        await self._run(RankedRegister.set, value, rank=rank, ttl=ttl)

    async def rank(self) -> Any:
        """Return the rank of the value, or None if there is none."""
        return await self._view("rank")


class _AsyncExtreme(_AsyncRanked[T]):
    """A register whose values are their own ranks."""

    __slots__ = ()

    async def set(self, value: T, *, ttl: Duration | None = None) -> None:
        """Write a value if it beats the current one."""
        await self._run(MaxRegister.set, value, ttl=ttl)


class AsyncMaxRegister(_AsyncExtreme[T]):
    """The greatest value ever written."""

    __slots__ = ()
    KIND = MaxRegister


class AsyncMinRegister(_AsyncExtreme[T]):
    """The least value ever written."""

    __slots__ = ()
    KIND = MinRegister


class AsyncFWWRegister(_AsyncRanked[T]):
    """A register in which the first write wins."""

    __slots__ = ()
    KIND = FWWRegister

    @documented_as(FWWRegister.set)
    async def set(self, value: T, *, at: Instant | None = None, ttl: Duration | None = None) -> None:
        await self._run(FWWRegister.set, value, at=at, ttl=ttl)


class AsyncLedger(AsyncHandle):
    """A stock level: the latest count plus all movements after it."""

    __slots__ = ()
    KIND = Ledger
    post = awaited(Ledger.post)
    count = awaited(Ledger.count)

    @documented_as(Ledger.fold)
    async def fold(self, before: Instant, *, keep: Duration | None = None) -> None:
        cursor = None
        while (cursor := await self._run(Ledger._fold_step, before, cursor, keep)) is not None:
            pass

    async def value(self) -> int:
        """Return the level, which is 0 for an empty ledger."""
        return int(await self._value())

    async def counted_at(self) -> datetime | None:
        """Return the time of the latest count, or None."""
        at: datetime | None = await self._view("counted_at")
        return at

    async def entries(self) -> list[dict[str, Any]]:
        """Return the latest count as {level, at}, if there is one, and then each movement as {id, amount, at}."""
        entries: list[dict[str, Any]] = await self._view("dump")
        return entries


class AsyncBoundedCounter(AsyncHandle):
    """A counter that never goes below zero."""

    __slots__ = ()
    KIND = BoundedCounter
    increment = awaited(BoundedCounter.increment)

    @documented_as(BoundedCounter.decrement)
    async def decrement(self, n: int = 1, *, timeout: Duration | None = None) -> None:
        await self._retried(timeout, BoundedCounter._decrement, n)

    @documented_as(BoundedCounter.reserve)
    async def reserve(
        self, n: int = 1, *, ttl: Duration = RESERVATION_TTL, id: str | None = None, timeout: Duration | None = None
    ) -> AsyncReservation:
        id = new_id(id)
        await self._retried(timeout, BoundedCounter._reserve, id, n, ttl)
        return AsyncReservation(self, id)

    @documented_as(BoundedCounter.commit)
    async def commit(self, id: str) -> None:
        await self._retried(None, BoundedCounter._commit, id)

    @documented_as(BoundedCounter.release)
    async def release(self, id: str) -> None:
        await self._retried(None, BoundedCounter._release, id)

    @documented_as(BoundedCounter.reclaim)
    async def reclaim(self, node: str) -> int:
        return int(await self._retried(None, BoundedCounter._reclaim, node))

    async def _retried(self, timeout: Duration | None, verb: Callable[..., Any], *arguments: Any) -> Any:
        return await retry_refused_async(
            lambda: self._run(verb, *arguments), self._bucket._checked(seconds_to_wait, timeout)
        )

    async def value(self) -> int:
        """Return the amount left across all nodes, excluding reservations."""
        return int(await self._value())

    async def reserved(self) -> int:
        """Return the sum of the open reservations."""
        return int(await self._view("reserved"))

    async def rights(self) -> dict[str, int]:
        """Return {node name: the amount that it can spend without coordination}."""
        return dict(await self._view("rights"))


class AsyncReservation:
    """As Reservation, for `async with`."""

    def __init__(self, counter: AsyncBoundedCounter, id: str) -> None:
        self._counter, self.id = counter, id

    async def commit(self) -> None:
        """See BoundedCounter.commit."""
        await self._counter.commit(self.id)

    async def release(self) -> None:
        """See BoundedCounter.release."""
        await self._counter.release(self.id)

    async def __aenter__(self) -> AsyncReservation:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await (self.commit() if kind is None else self.release())


class AsyncDecimalCounter(AsyncHandle):
    """A counter that takes fractions, and adds them exactly."""

    __slots__ = ()
    KIND = DecimalCounter
    add = awaited(DecimalCounter.add)

    async def value(self) -> Decimal:
        """Return the sum, which is 0 for an empty counter."""
        return Decimal(await self._value())


class AsyncSortedSet(AsyncHandle):
    """A set whose members have a score each."""

    __slots__ = ()
    KIND = SortedSet
    add = awaited(SortedSet.add)
    increment = awaited(SortedSet.increment)
    discard = awaited(SortedSet.discard)

    async def value(self) -> list[list[Any]]:
        """Return every [member, score], the lowest score first."""
        return list(await self._value())
