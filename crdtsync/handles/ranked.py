"""Handles of the ranked register and its variants: max, min and first-write-wins."""

from __future__ import annotations

from typing import Any, Generic

from crdtsync.datatypes import ranked
from crdtsync.handles.base import Handle, T
from crdtsync.rows import times, values
from crdtsync.rows.times import Duration, Instant


class _Ranked(Handle, Generic[T]):
    """Base class of the ranked registers."""

    __slots__ = ()
    FORM: ranked.Ranked

    def _offer(self, ttl: Duration | None, *arguments: Any) -> None:
        form, encoded = self.FORM, self._arguments(*arguments)
        if ttl is None:
            self._write(form.set, self._place, encoded if len(encoded) > 1 else encoded[0])
        else:
            seconds = self._checked(times.duration_us, ttl) / 1e6
            self._write(form.set_with_ttl, self._place, [*encoded, values.pack_floats(seconds)])

    def clear(self) -> None:
        """Remove the value and its rank, so that the next write wins whatever its rank."""
        self._write(self.FORM.clear, self._place, None)

    @property
    def value(self) -> T | None:
        """The winning value, or None if there is none (see `exists`)."""
        value: T | None = self._backend.value(self._place)
        return value


class RankedRegister(_Ranked[T]):
    """A register in which the value with the greatest rank wins, regardless of the order or node of the writes."""

    __slots__ = ()
    FORM = ranked.RANKED
    CODE = FORM.type.code

    def set(self, value: T, *, rank: Any, ttl: Duration | None = None) -> None:
        """Write a value unless the current one has a greater rank.

        A rank is a number, str, bytes, date, time, datetime, timedelta, or a tuple of those. With `ttl` the key or
        field expires after that many seconds, unless this write loses. Raises ValueTooLarge, and InvalidValue, which
        includes a rank of a different kind than the current one.
        """
        self._offer(ttl, value, rank)

    @property
    def rank(self) -> Any:
        """The rank of the value, or None if there is none."""
        return self._backend.view(self._place, "rank")


class _Extreme(_Ranked[T]):
    """A register whose values are their own ranks."""

    __slots__ = ()

    def set(self, value: T, *, ttl: Duration | None = None) -> None:
        """Write a value if it beats the current one. It must be a valid rank; see RankedRegister.set."""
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
    """A register in which the first write wins."""

    __slots__ = ()
    FORM = ranked.FWW
    CODE = FORM.type.code

    def set(self, value: T, *, at: Instant | None = None, ttl: Duration | None = None) -> None:
        """Write a value unless the register has one. Among concurrent writes the earliest wins.

        `at` sets the time of the write, which then replaces a later one. `ttl` is as in RankedRegister.set.
        """
        if at is not None:
            at = times.datetime_of(self._checked(times.instant_us, at))
        self._offer(ttl, value, at)
