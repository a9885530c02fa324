"""Handles of the counters."""

from __future__ import annotations

from crdtsync.datatypes import gcounter, pncounter
from crdtsync.handles.base import Handle
from crdtsync.kernels import Growing, Stepping, fast_value
from crdtsync.rows.amounts import STEP_MAX, check_step
from crdtsync.rows.txn import Verb


class _Counter(Handle):
    """What both counters do.  `increment` and `decrement` try the short way of the kernels first."""

    __slots__ = ()
    _ADD: Verb
    _LEAST: int

    def add(self, n: int = 1) -> int:
        """Add `n` and return the new value, atomically on this node.

        Other nodes may return the same value at the same time.  Raises what `increment` raises, and BatchMisuse inside
        a batch.
        """
        step = self._checked(check_step, n, self._LEAST)
        total: int = self._backend.call(self._ADD, self._place, step) if step else self._backend.value(self._place)
        return total

    @property
    @fast_value
    def value(self) -> int:
        """The sum over all nodes, as far as it is known here."""
        return int(self._backend.value(self._place))


class GCounter(Growing, _Counter):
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


class PNCounter(Stepping, _Counter):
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
        """Take the sum that is known here back to 0; increments that others make meanwhile stay."""
        self._write(pncounter.RESET, self._place, None)
