"""Handles of the ranked register and its thin forms."""

from __future__ import annotations

from typing import Any, Generic

from crdtsync.datatypes import ranked
from crdtsync.handles.base import Handle, T
from crdtsync.rows import times
from crdtsync.rows.times import Duration, Instant


class _Ranked(Handle, Generic[T]):
    """What all forms do."""

    __slots__ = ()
    FORM: ranked.Ranked

    def _offer(self, ttl: Duration | None, *arguments: Any) -> None:
        form, encoded = self.FORM, self._arguments(*arguments)
        if ttl is None:
            self._write(form.set, self._place, encoded if len(encoded) > 1 else encoded[0])
        else:
            seconds = self._checked(times.duration_us, ttl) / 1e6
            self._write(form.set_with_ttl, self._place, [*encoded, self._encode(seconds)])

    def clear(self) -> None:
        """Remove the value with its rank, so that the next write wins whatever its rank is."""
        self._write(self.FORM.clear, self._place, None)

    @property
    def value(self) -> T | None:
        """The winning value; None also when there is none (see `exists`)."""
        value: T | None = self._backend.value(self._place)
        return value


class RankedRegister(_Ranked[T]):
    """One value; the one with the greatest rank wins, in whatever order and on whichever nodes they are written."""

    __slots__ = ()
    FORM = ranked.RANKED
    CODE = FORM.type.code

    def set(self, value: T, *, rank: Any, ttl: Duration | None = None) -> None:
        """Write a value unless the present one has a greater rank.

        A rank is a number, str, bytes, date, time, datetime, timedelta, or a tuple of those.  With `ttl` the key or
        field expires after so many seconds, unless this write loses.  Raises InvalidValue, also for a rank of
        another kind than the present one; ValueTooLarge.
        """
        self._offer(ttl, value, rank)

    @property
    def rank(self) -> Any:
        """The rank of the value; None when there is none."""
        return self._backend.view(self._place, "rank")


class _Extreme(_Ranked[T]):
    """A register whose values are their own ranks."""

    __slots__ = ()

    def set(self, value: T, *, ttl: Duration | None = None) -> None:
        """Write a value if it beats the present one.  It must be a valid rank; see RankedRegister.set."""
        self._offer(ttl, value)


class MaxRegister(_Extreme[T]):
    """The greatest value ever written."""

    __slots__ = ()
    FORM = ranked.MAX
    CODE = FORM.type.code


class MinRegister(_Extreme[T]):
    """The least value ever written."""

    __slots__ = ()
    FORM = ranked.MIN
    CODE = FORM.type.code


class FWWRegister(_Ranked[T]):
    """One value; the first write wins."""

    __slots__ = ()
    FORM = ranked.FWW
    CODE = FORM.type.code

    def set(self, value: T, *, at: Instant | None = None, ttl: Duration | None = None) -> None:
        """Write a value unless there is one.  Of concurrent writes the earliest wins.

        `at` gives the write a time of its own, so that it replaces a later one.  `ttl`: as in RankedRegister.set.
        """
        if at is not None:
            at = times.datetime_of(self._checked(times.instant_us, at))
        self._offer(ttl, value, at)
