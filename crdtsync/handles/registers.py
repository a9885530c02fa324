"""Handles of the registers and the flag."""

from __future__ import annotations

from typing import Generic

from crdtsync.datatypes import flag, lwwregister, mvregister
from crdtsync.handles.base import Handle, T
from crdtsync.kernels import fast_value
from crdtsync.rows.times import Duration


class LWWRegister(Handle, Generic[T]):
    """One value; the last write stays."""

    __slots__ = ()
    CODE = lwwregister.CODE

    def set(self, value: T, *, ttl: Duration | None = None) -> None:
        """Write a value, which may be None.  Raises InvalidValue, ValueTooLarge.

        With `ttl` the register's key, or its field in a map, expires after so many seconds.  Without, a deadline that
        it had is removed.
        """
        if ttl is None:
            self._set(lwwregister.SET, value)
        else:
            self._write_for(ttl, lwwregister.SET, self._encode(value))

    def compare_and_set(self, expected: T | None, new: T) -> bool:
        """Write `new` if the value equals `expected`, atomically on this node; returns whether it wrote.

        An empty register equals None.  Two nodes may both succeed at the same time; then the later write wins.  Raises
        what `set` raises, and BatchMisuse inside a batch.
        """
        wrote: bool = self._backend.call(lwwregister.COMPARE_AND_SET, self._place, self._arguments(expected, new))
        return wrote

    def clear(self) -> None:
        """Delete the value."""
        self._write(lwwregister.CLEAR, self._place, None)

    @property
    @fast_value
    def value(self) -> T | None:
        """The value; None also when there is none (`exists` tells)."""
        value: T | None = self._backend.value(self._place)
        return value


class MVRegister(Handle, Generic[T]):
    """All values that were written concurrently, until one is written that has seen them."""

    __slots__ = ()
    CODE = mvregister.CODE

    def set(self, value: T, *, ttl: Duration | None = None) -> None:
        """Replace all values known here; `ttl` as in LWWRegister.set.  Raises InvalidValue, ValueTooLarge."""
        if ttl is None:
            self._set(mvregister.SET, value)
        else:
            self._write_for(ttl, mvregister.SET, self._encode(value))

    def resolve(self, value: T) -> None:
        """End a conflict with `value`, one of the values or another; no event when it stands alone already."""
        self._set(mvregister.RESOLVE, value)

    def clear(self) -> None:
        """Remove all values known here."""
        self._write(mvregister.CLEAR, self._place, None)

    @property
    def values(self) -> list[T]:
        """The values, ordered by their canonical bytes; more than one is a conflict, none an empty register."""
        known: list[T] = self._backend.value(self._place)
        return known

    @property
    def value(self) -> list[T]:
        """The same as `values`."""
        return self.values


class Flag(Handle):
    """On or off; on wins."""

    __slots__ = ()
    CODE = flag.CODE

    def enable(self) -> None:
        """Switch on; it is a new event also when it is on."""
        self._write(flag.ENABLE, self._place, None)

    def disable(self) -> None:
        """Switch off what is known here to be on."""
        self._write(flag.DISABLE, self._place, None)

    @property
    @fast_value
    def value(self) -> bool:
        """Whether it is on."""
        return bool(self._backend.value(self._place))

    def __bool__(self) -> bool:
        return self.value
