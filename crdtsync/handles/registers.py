"""Handles of the registers and the flag."""

from __future__ import annotations

from typing import Generic

from crdtsync.datatypes import flag, lwwregister, mvregister
from crdtsync.handles.base import Handle, T
from crdtsync.kernels import fast_set, fast_value
from crdtsync.rows.times import Duration


class LWWRegister(Handle, Generic[T]):
    """A register in which the last write wins."""

    __slots__ = ()
    CODE = lwwregister.CODE

    @fast_set(lwwregister.SET)
    def set(self, value: T, *, ttl: Duration | None = None) -> None:
        """Write a value, which may be None. Raises InvalidValue, ValueTooLarge.

        With `ttl` the register's key, or its field in a map, expires after that many seconds. Without it, an existing
        deadline is removed.
        """
        if ttl is None:
            self._set(lwwregister.SET, value)
        else:
            self._write_for(ttl, lwwregister.SET, value)

    def compare_and_set(self, expected: T | None, new: T) -> bool:
        """Write `new` if the value equals `expected`, atomically on this node, and return whether it was written.

        An empty register equals None. Two nodes can both succeed concurrently; the later write then wins. Raises the
        errors of `set`, and BatchMisuse inside a batch.
        """
        wrote: bool = self._backend.call(lwwregister.COMPARE_AND_SET, self._place, self._arguments(expected, new))
        return wrote

    def clear(self) -> None:
        """Delete the value."""
        self._write(lwwregister.CLEAR, self._place, None)

    @property
    @fast_value
    def value(self) -> T | None:
        """The value, or None if there is none (see `exists`)."""
        value: T | None = self._backend.value(self._place)
        return value


class MVRegister(Handle, Generic[T]):
    """A multi-value register: it keeps all concurrently written values until a later write replaces them."""

    __slots__ = ()
    CODE = mvregister.CODE

    def set(self, value: T, *, ttl: Duration | None = None) -> None:
        """Replace all values seen by this replica. `ttl` and the errors are as in LWWRegister.set."""
        if ttl is None:
            self._set(mvregister.SET, value)
        else:
            self._write_for(ttl, mvregister.SET, value)

    def resolve(self, value: T) -> None:
        """Resolve a conflict with `value`, which need not be a current one. Writes nothing if it is the only value."""
        self._set(mvregister.RESOLVE, value)

    def clear(self) -> None:
        """Remove all values that this replica has seen."""
        self._write(mvregister.CLEAR, self._place, None)

    @property
    def values(self) -> list[T]:
        """The values, ordered by their canonical encoding. More than one means a conflict; none, an empty register."""
        known: list[T] = self._backend.value(self._place)
        return known

    @property
    def value(self) -> list[T]:
        """The same as `values`."""
        return self.values


class Flag(Handle):
    """A boolean flag. If it is enabled and disabled concurrently, enabling wins."""

    __slots__ = ()
    CODE = flag.CODE

    def enable(self) -> None:
        """Enable the flag. This counts as a new write even if it is already enabled."""
        self._write(flag.ENABLE, self._place, None)

    def disable(self) -> None:
        """Disable the flag. An enable that this replica has not seen yet survives."""
        self._write(flag.DISABLE, self._place, None)

    @property
    @fast_value
    def value(self) -> bool:
        """Whether the flag is enabled."""
        return bool(self._backend.value(self._place))

    def __bool__(self) -> bool:
        return self.value
