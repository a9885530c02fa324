"""Where the records went that have left a key.  With that, an old order's movements reach the product that it sold."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state

DEPARTURES_MAX = 200  # that are remembered for one key


class Departure(NamedTuple):
    version: int  # that the record got by it
    time: float  # in the source
    to: str


def departures(work: Work, entity: str, key: str) -> list[Departure]:
    """Oldest first.  They are kept only for entities that have a ledger."""
    return [Departure(*row) for row in work.cached(_row_key(entity, key)) or ()]


def never_left(work: Work, entity: str, keys: list[str]) -> list[str]:
    """Those of the keys that have no departure.  It reads in bulk, for later calls too."""
    row_keys = [_row_key(entity, key) for key in keys]
    work.preload(row_keys)
    return [key for key, row_key in zip(keys, row_keys, strict=True) if not work.cached(row_key)]


def note_departure(work: Work, entity: str, key: str, departure: Departure) -> None:
    earlier = departures(work, entity, key)[1 - DEPARTURES_MAX :]
    work.late[_row_key(entity, key)] = [tuple(each) for each in (*earlier, departure)]


def last_departure(work: Work, entity: str, key: str) -> int:
    """Its version, or 0."""
    return max((each.version for each in departures(work, entity, key)), default=0)


def present_key(work: Work, entity: str, key: str, since: int) -> str:
    """The key of the record that had `key` just after the version `since`."""
    while later := [each for each in departures(work, entity, key) if each.version > since]:
        key, since = later[0].to, 0 if is_parking_key(later[0].to) else later[0].version
    return key


def key_at(work: Work, entity: str, key: str, time: float) -> str:
    """The present key of the record that had `key` at a time, or else of the last one that had it."""
    gone = departures(work, entity, key)
    later = [each for each in gone if each.time > time]
    if not later and gone and work.record(entity, key).merged.moved is not None:
        later = gone[-1:]
    return present_key(work, entity, key, later[0].version - 1) if later else key


def _row_key(entity: str, key: str) -> str:
    return state.DEPARTURES + state.digest(entity, key)
