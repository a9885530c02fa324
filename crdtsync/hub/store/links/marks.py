"""Marks say what an edit rests on, where that is not a change which the system has reported as its own.

Earlier releases said this by special times.  Settled rows still do, since the compiled routines compare only times.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.store.links.edit import BLANK, EXISTS, INITIAL, TICK, Edit, Time


class Basis(IntEnum):
    """When two edits have the same time, the one with the higher basis wins."""

    NO_DEFAULT = 0  # the null in a column that the hub's insert has left out
    DEFAULT = 1  # a column's default, which nobody has entered
    ECHOED = 2  # a write that the hub knows only from its echo.  It has the earliest time that is possible
    REPORTED = 3  # it needs no mark
    FOUND = 4  # only the row shows it, so the hub may have written it.  A value has the latest time that is possible


class Mark(Struct, array_like=True, frozen=True):
    basis: Basis
    time: Time  # of the edit.  The mark says nothing about an edit with another time
    share: Any = None  # of a counter: the total of the system's changes, up to and including the marked one
    setback: Any = None  # only earlier releases have used this place
    # Of a reference that has only followed its parent to a new key: the time and the value of the last real edit.
    followed: tuple[Any, Any] | None = None

    @property
    def is_copied_total(self) -> bool:
        """Return whether `share` is a counter's value in the echo of an insert that the hub has forgotten."""
        return self.basis is Basis.ECHOED and self.share is not None

    @property
    def is_deduction(self) -> bool:
        """Return whether the original row's edit lacks `share`, because another link has that as a copied total."""
        return self.basis is Basis.REPORTED and self.share is not None


_PACKED_TIMES = {
    Mark(Basis.NO_DEFAULT, BLANK): -1.5 - TICK,
    Mark(Basis.DEFAULT, BLANK): -1.5,
    Mark(Basis.DEFAULT, INITIAL): -0.5,
}
_PACKED_MARKS = {time: mark for mark, time in _PACKED_TIMES.items()}
_PACKED_COPY = Mark(Basis.ECHOED, INITIAL + TICK)  # of a row's creation


def is_packable(name: str, mark: Mark) -> bool:
    """Return whether an edit's packed time can stand for its mark."""
    return mark == _PACKED_COPY if name == EXISTS else mark in _PACKED_TIMES


def packed_edits(edits: Mapping[str, Edit], marks: Mapping[str, Mark]) -> dict[str, Edit]:
    """Return the edits with the times that stand for their marks."""
    return dict(edits) | {
        name: replace(edits[name], time=_PACKED_TIMES[mark])
        for name, mark in marks.items()
        if mark in _PACKED_TIMES and name in edits and edits[name].time == mark.time
    }


def unpacked_time(time: Time) -> Time:
    return _PACKED_MARKS[time].time if time in _PACKED_MARKS else time


def unpack_edits(edits: dict[str, Edit], marks: dict[str, Mark]) -> None:
    """Replace the times that stand for marks by those marks."""
    for name, edit in edits.items():
        if name == EXISTS and _PACKED_COPY.time in (edit.time, edit.after):
            marks.setdefault(name, _PACKED_COPY)
        elif edit.time < INITIAL and (mark := _PACKED_MARKS.get(edit.time)):
            edit.time, marks[name] = mark.time, mark
