"""Works out from a model's links what a migration has done to the values of a column.

No catalogue keeps a default that was dropped again, or the expression of a `USING`.  But a link has the first value of
a new column in each row, and the last change of a converted one.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from itertools import islice
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.column_notes import ColumnNote
from crdtsync.hub.stages.inbound.remapping import linked_keys
from crdtsync.hub.store.links.edit import EXISTS, INITIAL, Time, is_dated, time_of
from crdtsync.hub.store.links.link import Link

SAMPLE_MAX = 2000  # records that stand for a larger table
STEP_SECONDS = 60.0  # by which two steps of one migration may be apart
PREPARATION_SECONDS = 24 * 3600.0  # by which an UPDATE may precede the hub's notice of the new type


class MigratedValues:
    """It reads the links of one flow when it is first asked."""

    def __init__(self, work: Work, route: Route) -> None:
        self._work, self._route = work, route

    @cached_property
    def _links(self) -> list[Link]:
        keys = list(islice(linked_keys(self._work.state, self._route), SAMPLE_MAX))
        records = self._work.records(self._route.flow.entity, keys)
        links = (self._work.link(record, self._route.link_prefix) for record in records)
        return [link for link in links if link.exists]

    def fill(self, note: ColumnNote, *, may_be_derived: bool) -> Any:
        """Return the value that all earlier rows have got with a new column, or None if there is no such value.

        A single row also has one value if that was computed from it, so it proves less.  The column `may_be_derived`
        if the migration has dropped another.
        """
        unlogged, logged = _first_values(self._links, note)
        if None in logged:  # the other rows have their values from the application
            return None
        try:
            values = [self._route.mapper.fields.unseal({note.field: each})[note.field] for each in unlogged or logged]
        except ValueError:
            return None
        if not values or not all(equal(value, values[0]) for value in values):
            return None
        is_default = bool(unlogged) and note.column.dialect != "sqlite"  # which does not log an early UPDATE either
        is_likely = not may_be_derived and (bool(unlogged) or not note.column.nullable)
        return values[0] if len(values) > 1 or is_default or is_likely else None

    def is_computed(self, note: ColumnNote) -> bool:
        """Return whether most values of a column have changed with its type.  A factor would leave 0 as it is."""
        links = [link for link in self._links if link.known.get(note.field) and link.created_at < note.time]
        if not links:
            return False
        unlogged = note.unlogged_share * len(self._links)
        return max(unlogged, _updated_at_once(links, note) if note.former else 0) > len(links) / 2


def may_be_part_of(note: ColumnNote, time: Time) -> bool:
    """Return whether a model's edit is recent enough to come from the migration."""
    return bool(time > note.time - PREPARATION_SECONDS)


def _first_values(links: Sequence[Link], note: ColumnNote) -> tuple[list[Any], list[Any]]:
    """Return the values that the earlier rows have got with the column itself, and those from a later UPDATE."""
    unlogged, logged = list[Any](), list[Any]()
    for link in (each for each in links if each.created_at < note.time and note.field not in each.written):
        edit = link.edits.get(note.field)
        if edit is None or (edit.value is None and edit.old is None):
            logged.append(None)
        elif not is_dated(edit.time):
            unlogged.append(edit.value)
        elif edit.old is None and edit.time > time_of(link.edits.get(EXISTS)):
            logged.append(edit.value)
        elif edit.old is not None and edit.after <= INITIAL:  # the application has changed it once since
            unlogged.append(edit.old)
    return unlogged, logged


def _updated_at_once(links: Sequence[Link], note: ColumnNote) -> int:
    """Return how many of the rows one UPDATE has changed around the conversion, which is MySQL's form of `USING`."""
    edits = (edit for link in links if (edit := link.edits.get(note.field)) and edit.old is not None)
    times = (edit.time for edit in edits if may_be_part_of(note, edit.time) and edit.time < note.time + STEP_SECONDS)
    seconds = Counter(map(math.floor, times))
    return max(
        (count for second, count in seconds.items() if count > 1 or second > note.time - STEP_SECONDS), default=0
    )
