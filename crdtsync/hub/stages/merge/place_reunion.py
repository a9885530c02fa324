"""Joins a group of places that nodes have changed concurrently, as around a failover.

The store keeps the later row of each place, so the places can contradict each other.  A place says two things:

- Which record a row belongs to.  The side that has renamed last knows that, since `reunion.py` keeps its records.  So
  the whole group becomes as that side has left it.
- Under which key the row is.  The successor knows that, since a node that is cut off sends no move.  So if the former
  node's places are kept, the successor's moves are applied to them.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

from msgspec.structs import replace

from crdtsync.hub.records.places import ORDINARY, Place, Places
from crdtsync.hub.records.rival_places import Dispute, RivalPlaces


def reunite_places(places: Places, sides: Dispute) -> None:
    if _has_changed_since(places, sides):
        return
    sides = sorted(sides, key=_succession)
    kept = max(reversed(sides), key=attrgetter("last_rename"))
    at_fork = {write.key: write.before for side in reversed(sides) for write in reversed(side.writes)}
    for key, place in (at_fork | _last_places(kept)).items():
        places.put(key, place)
    for side in sides[sides.index(kept) + 1 :]:
        _apply_moves(places, side, kept)


def _has_changed_since(places: Places, sides: Dispute) -> bool:
    """Return whether the store has a write without a copy: that of an earlier join, or one whose copy has expired."""
    writes = sorted((write for side in sides for write in side.writes), key=attrgetter("page"))
    left = {(key, place) for side in sides for key, place in _last_places(side).items() if place != ORDINARY}
    latest = {write.key: write.after for write in writes}  # all removals look alike, so only their time tells
    return any(places.get(key) != place and (key, places.get(key)) not in left for key, place in latest.items())


def _succession(side: RivalPlaces) -> tuple[bool, str]:
    """Sort the successor last.  Only it can have both planned and finished a move; failing that, it began later."""
    planned = {write.key for write in side.writes if write.after.move and not write.before.move}
    return any(key in planned for key, _ in _finished_moves(side)), side.writes[0].page


def _last_places(side: RivalPlaces) -> dict[str, Place]:
    return {write.key: write.after for write in side.writes}


def _finished_moves(side: RivalPlaces) -> Iterator[tuple[str, str]]:
    """Yield the old and the new key of each row that has moved.  A move that is given up leaves its row behind."""
    for write in side.writes:
        if write.before.move and not (write.after.move or write.after.records or write.after.doomed):
            yield write.key, write.before.move.to


def _apply_moves(places: Places, side: RivalPlaces, kept: RivalPlaces) -> None:
    """A move that was planned before the fork may have been finished by both sides, and counts once."""
    known = set(_finished_moves(kept))
    for key, to in _finished_moves(side):
        if (key, to) not in known:
            _clear_way(places, key, to)
            places.finish_move(key, to)
    last = _last_places(side)
    for key, place in last.items():
        if (move := place.move) and (key, move.to) not in known:  # it may have been sent, so it has to be repeated
            _clear_way(places, key, move.to)
            places.start_move(key, move.to, carried=last.get(move.to, places.get(move.to)).carried)
            places.put(key, replace(places.get(key), move=move))


def _clear_way(places: Places, key: str, to: str) -> None:
    """Forget what the former node has planned for two keys, and the rows that it has assumed under the free one."""
    places.abandon_move(key)
    if to:
        if other := places.get(to).awaits:
            places.abandon_move(other)
        for record in places.get(to).records:
            places.release(record)
        places.abandon_move(to)
        places.put(to, replace(places.get(to), doomed=False))
