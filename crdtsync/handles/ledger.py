"""Handle of the ledger."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from crdtsync.datatypes import ledger
from crdtsync.handles.base import Handle
from crdtsync.rows import times
from crdtsync.rows.times import Duration, Instant


class Ledger(Handle):
    """A level, such as stock: the latest count plus all movements after it.

    Times are aware datetimes or seconds since 1970; the default is now, by the node's clock.
    """

    __slots__ = ()
    CODE = ledger.CODE

    def post(self, id: str, amount: int, *, at: Instant | None = None) -> None:
        """Record a movement. Each id counts once, however often and on whichever nodes it is posted.

        Posting an id again with a different amount revises it; without `at` it keeps its time. Raises InvalidKey,
        InvalidValue.
        """
        self._checked(ledger.check_id, id)
        arguments = ledger.post_arguments(id, amount, at) or self._arguments(id, amount, self._instant(at))
        self._write(ledger.POST, self._place, arguments)

    def count(self, level: int, *, at: Instant | None = None) -> None:
        """Record the level at a time. The latest count supersedes all movements up to its time."""
        self._write(ledger.COUNT, self._place, self._arguments(level, self._instant(at)))

    def fold(self, before: Instant, *, keep: Duration | None = None) -> None:
        """Remove the movements up to `before` that the latest count has superseded. The value stays the same.

        It spares those of the last `keep` (default: 30 days), so that a retry is still recognised. A removed id counts
        again if it is posted without `at`, or with a time after the count. Movements of 0 that are dated before
        1970 are removed even without a count. Raises BatchMisuse inside a batch.
        """
        cursor = self._fold_step(before, None, keep)
        while cursor is not None:
            cursor = self._fold_step(before, cursor, keep)

    def _fold_step(self, before: Instant, cursor: str | None, keep: Duration | None) -> Any:
        seconds = () if keep is None else (self._checked(lambda it: times.duration_us(it, "keep"), keep) / 1e6,)
        return self._backend.call(ledger.FOLD, self._place, self._arguments(self._instant(before), cursor, *seconds))

    def _instant(self, at: Instant | None) -> datetime | None:
        return None if at is None else times.datetime_of(self._checked(times.instant_us, at))

    @property
    def value(self) -> int:
        """The level; 0 for an empty ledger."""
        return int(self._backend.value(self._place))

    @property
    def counted_at(self) -> datetime | None:
        """The time of the latest count, if there is one."""
        at: datetime | None = self._backend.view(self._place, "counted_at")
        return at

    @property
    def entries(self) -> list[dict[str, Any]]:
        """The latest count as {level, at}, if there is one, and then each movement as {id, amount, at}."""
        entries: list[dict[str, Any]] = self._backend.view(self._place, "dump")
        return entries
