"""One bucket's index of its retirement rows, which converts between complete and short version vectors.

A vector that has a marker implies the entries of that marker's retirement, and those may be markers in turn. A marker
is *active* once the GC horizon implies it. A *short* vector omits the entries that its active markers imply. Every
replica that can exchange deltas with this one has the rows of those markers, so nothing is lost.

Vectors here are {actor id: seq} unless stated otherwise. The store's lock guards all state.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping

from crdtsync.clocks.vector import Clock
from crdtsync.datatypes import retirement
from crdtsync.storage.actors import PRIVATE, Actors

Rows = Mapping[int, Clock]  # marker -> the entries that its row lists


class Retired:
    """Derived from the rows and the GC horizon; nothing here is stored."""

    def __init__(self) -> None:
        self.rows: dict[int, Clock] = {}
        self.pending: set[int] = set()  # markers that are not active
        self.heads: set[int] = set()  # active markers that no active retirement lists
        self.implied: Clock = {}  # everything that the active markers imply
        self._listed: dict[int, int] = {}  # index -> id, for the actors that a short vector may have to list
        self._listed_of: tuple[int, int] | None = None  # vector size and private actor for which that is valid

    def note(self, rowkey: bytes, image: bytes | None) -> None:
        """Index a retirement row. Its entries never change."""
        marker = retirement.marker_of(rowkey)
        if image is not None and marker not in self.rows:
            self.rows[marker] = retirement.entries_of(image)
            self.pending.add(marker)

    def note_event(self, index: int) -> None:
        """Note a remote event of the actor with this index, which may be a retired one."""
        if index not in self._listed:
            self._listed_of = None

    def activate(self, floor: Clock, actors: Actors) -> bool:
        """Activate the markers that the GC horizon `floor` ({actor index: seq}) has reached. Return whether any are."""
        reached = [m for m in self.pending if m in self.implied or floor.get(actors.index.get(m, -1))]
        if reached:
            markers = walk(reached, self.rows, only=self.pending)
            add_entries(self.implied, markers, self.rows)
            self.pending.difference_update(markers)
            self.heads = {marker for marker in (*self.heads, *markers) if marker not in self.implied}
            self._listed_of = None
        return bool(reached)

    def listed(self, clock: Clock, actors: Actors, own: int | None) -> dict[int, int]:
        """Return {index: id} of the actors in `clock` ({actor index: seq}) that are, or may get, beyond `implied`."""
        if self._listed_of != (len(clock), actors.ids[PRIVATE]):
            ids, implied = actors.ids, self.implied
            self._listed = {a: ids[a] for a, seq in clock.items() if a == own or seq > implied.get(ids[a], 0)}
            self._listed_of = len(clock), ids[PRIVATE]
        return self._listed

    def shorten(self, vector: Clock) -> Clock:
        """Return a vector without the entries that its active markers imply; the same object if there are none."""
        implied = self.implied
        if not self.heads <= vector.keys():
            implied = {}
            add_entries(implied, walk([m for m in vector if m not in self.pending], self.rows), self.rows)
        short = {actor: seq for actor, seq in vector.items() if seq > implied.get(actor, 0)}
        return short if len(short) < len(vector) else vector

    def expand(self, vector: Clock, wanted: Iterable[int] | None = None, more: Rows | None = None) -> Clock:
        """Return a vector with the entries that it implies. `more` are retirements that the bucket does not have yet.

        With `wanted`, the entries of active retirements may be limited to those actors. The cost then does not grow
        with the number of retired actors.
        """
        full = dict(vector)
        rows = {marker: self.rows[marker] for marker in self.pending} | dict(more or {})
        add_entries(full, walk(vector, rows), rows)
        if self.heads <= full.keys():
            implied = self.implied
            for actor in implied if wanted is None else wanted:
                if implied.get(actor, 0) > full.get(actor, 0):
                    full[actor] = implied[actor]
        else:
            add_entries(full, walk(full, self.rows), self.rows)
        return full


def walk(start: Iterable[int], rows: Rows, only: Container[int] | None = None) -> list[int]:
    """Return the markers among `start` and those that they imply, each after the ones that it lists."""
    order: dict[int, None] = {}
    seen: set[int] = set()
    stack = [(actor, False) for actor in sorted(start) if actor in rows]
    while stack:
        marker, finished = stack.pop()
        if finished:
            order[marker] = None
        elif marker not in seen and (only is None or marker in only):
            seen.add(marker)
            stack.append((marker, True))
            stack += [(actor, False) for actor in rows[marker] if actor in rows]
    return list(order)


def add_entries(vector: Clock, markers: Iterable[int], rows: Rows) -> None:
    """Join the entries of these markers into `vector`."""
    for marker in markers:
        for actor, seq in rows[marker].items():
            if seq > vector.get(actor, 0):
                vector[actor] = seq
