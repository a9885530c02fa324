"""Handles of the counters."""

from __future__ import annotations

from crdtsync.datatypes import gcounter, pncounter
from crdtsync.handles.base import Handle
from crdtsync.kernels import GCounterBase, PNCounterBase, fast_value
from crdtsync.rows.amounts import STEP_MAX, check_step
from crdtsync.rows.txn import Verb


class _Counter(Handle):
    """Base class of both counters. `increment` and `decrement` come from the kernels and try the fast path first."""

    __slots__ = ()
    _ADD: Verb
    _LEAST: int

    def add(self, n: int = 1) -> int:
        """Add `n` and return the new value, atomically on this node.

        Other nodes may return the same value concurrently. Raises the errors of `increment`, and BatchMisuse inside a
        batch.
        """
        step = self._checked(check_step, n, self._LEAST)
        total: int = self._backend.call(self._ADD, self._place, step) if step else self._backend.value(self._place)
        return total

    @property
    @fast_value
    def value(self) -> int:
        """The sum over all nodes, as known to this replica."""
        return int(self._backend.value(self._place))


class GCounter(GCounterBase, _Counter):
    """A counter that only grows."""

    __slots__ = ()
    CODE = gcounter.CODE
    _STEP = gcounter.INCREMENT
    _ADD, _LEAST = gcounter.ADD_AND_GET, 0

    def _increment(self, n: int) -> None:
        if type(n) is not int or not 0 < n <= STEP_MAX:
            n = self._checked(check_step, n, 0)
            if n == 0:
                return
        self._write(self._STEP, self._place, n)


class PNCounter(PNCounterBase, _Counter):
    """A counter that goes up and down."""

    __slots__ = ()
    CODE = pncounter.CODE
    _STEP = pncounter.ADD
    _ADD, _LEAST = pncounter.ADD_AND_GET, -STEP_MAX

    def _increment(self, n: int) -> None:
        if type(n) is not int or not 0 < n <= STEP_MAX:
            n = self._checked(check_step, n)
            if n == 0:
                return
        self._write(self._STEP, self._place, n)

    def _decrement(self, n: int) -> None:
        n = -self._checked(check_step, n)
        if n:
            self._write(self._STEP, self._place, n)

    def reset(self) -> None:
        """Reset the sum known to this replica to 0. Concurrent increments on other nodes survive."""
        self._write(pncounter.RESET, self._place, None)
