"""Finds the rows that a restore has brought back under a key which another system has given to a renamed record.

Such a row belongs to no record, so no comparison shows it, and it keeps the record's own row from taking the key.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.core.pipeline import Pipeline


def find_blocking_rows(pipeline: Pipeline, route: Route, lacks_row: Callable[..., bool]) -> list[str]:
    """Return their keys.  The record's own row is still under its former key, which shows that there are two."""
    places = Places(Work(pipeline.state), route)
    locations = {key: places.get(key).location for key in places.all_keys() if _is_thought_free(places, key)}
    return [key for key, location in locations.items() if not lacks_row(key, location)]


def remove_blocking_rows(pipeline: Pipeline, route: Route, keys: list[str]) -> None:
    """Have the rows deleted like those of any deleted record whose key is needed."""
    for key in keys:
        with pipeline.work() as work:
            work.atomic, places = True, Places(work, route)
            if _is_thought_free(places, key):
                places.abandon_move(location := places.get(key).location)
                places.put(location, places.without_refusal(location))
                places.put(key, replace(places.get(key), doomed=True))


def _is_thought_free(places: Places, key: str) -> bool:
    """Return whether a record's row has yet to move to this key, and no known row is in its way."""
    place = places.get(key)
    if not place.location or place.records or place.doomed:
        return False
    former = places.get(place.location)
    return former.move is None or (former.refusal is not None and not former.move.answered)
