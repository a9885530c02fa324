"""Gives a new row its *original id*, the one that it has in the database where it was made, wherever that is safe.

So all ids are equal while only one database inserts, and a reference that the hub cannot see stays right.

An id without a row is not yet safe.  The application may have drawn it for a row that it has still to insert, or it may
have deleted a row whose changes are unread.  So the hub itself draws all ids up to the highest that it wants, and uses
only those.  It notes their range, because rows come in any order and a transaction can be repeated.  The note holds
until somebody else draws an id.

| the counter                            | the note                                                                  |
|----------------------------------------|---------------------------------------------------------------------------|
| goes back with a rollback, in SQLite   | is a mark in the pair table, which goes back too                          |
| does not, on a server                  | is in the hub's state.  It ends with a restart, which can set that back   |
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connectors.numbering import Drawn
from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.rules.ids.pairs import DRAWN, ID_MAX, Pairs
from crdtsync.hub.rules.ids.ranges.claims import own_ids
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

NOTES = state.ROOT + "drawn/"  # + digest of a system and its counter: the server's start, and the ends of the range
SAMPLES = 3  # rows, of which the table has to accept one

RowOf = Callable[[str], Mapping[str, Any]]  # the values of a key's new row


def id_max(column: Column) -> int:
    """Return the highest id that a column can hold."""
    return min(int(2 ** (8 * column.size - (not column.unsigned))) - 1, ID_MAX) if column.size else ID_MAX


class OriginalIds:
    """Serves one table.  Use it under the lock of the pair table, or with an `Excerpt` that is checked under that."""

    def __init__(self, config: HubConfig, store: State, pairs: Pairs, column: Column, first_system: str) -> None:
        """`column` holds the ids.  `first_system` is the one whose ids are the plain keys."""
        self._config, self._store, self._pairs, self._column = config, store, pairs, column
        self._flow, self._first_system = pairs.flow, first_system

    def wanted(self, keys: Collection[str], reserved: range) -> dict[int, str]:
        """Return the keys by their original ids, but for the `reserved` ids of the table's first copy."""
        wanted = {id: key for key, id in self._original_ids(keys) if id > 0 and id not in reserved}
        return wanted if wanted and own_ids(self._config, self._store, self._flow, self._column.name) is None else {}

    def free_ids(self, keys: Collection[str], reserved: range, row_of: RowOf, drawn: range | None) -> dict[str, int]:
        """By key, the original ids that this table can take.  It draws them, unless some were `drawn` ahead."""
        return self.free_among(self.wanted(keys, reserved), row_of, drawn)

    def free_among(self, wanted: Mapping[int, str], row_of: RowOf, drawn: range | None) -> dict[str, int]:
        """Do the work of `free_ids` for any ids.  `wanted` has the keys by the ids that they are to get."""
        if not wanted:
            return {}
        pairs, highest = self._pairs, self._highest_allowed()
        ids = {id for id in wanted if id <= highest}
        ids -= pairs.with_rows(ids) | pairs.keys(ids).paired.keys()
        if ids and self._column.generated:
            if drawn is None:
                rows = [row_of(wanted[id]) for id in sorted(ids)[:SAMPLES]]
                drawn = self.add_drawn(pairs.db.draw_up_to(self._flow, max(ids), rows))
            freed = pairs.db.highest_freed(self._flow)
            ids = {id for id in ids if id in drawn and id > freed}
        return {wanted[id]: id for id in sorted(ids)}

    def _original_ids(self, keys: Collection[str]) -> list[tuple[str, int]]:
        """Only those from databases.  A shop's ids would move the counter to the trillions."""
        systems = dict.fromkeys(flow.system for flow in self._config.flows_about(self._flow.entity) if flow.inbound)
        others = [name for name in systems if name != self._flow.system and is_database(self._config, name)]
        spellings = [Spelling(name, name == self._first_system) for name in others]
        return [found for spelling in spellings for found in spelling.ids_in(keys)]

    def _highest_allowed(self) -> int:
        """One row with a very high id must not leave the application without ids: it may use up half of them."""
        return (max(self._pairs.highest_row() or 0, 0) + self.id_max + 1) // 2

    @property
    def id_max(self) -> int:
        return id_max(self._column)

    def last_noted(self, counter: str) -> range:
        """Return the range in the note about a server's counter, whether or not that still holds."""
        return range(*self._store.rows.get(self._note_key(counter), ("", 0, 0))[1:])

    def add_drawn(self, drawn: Drawn) -> range:
        """Note and return the ids that only the hub has got: now, and earlier if nobody else has drawn one since."""
        ids, earlier = drawn.ids, self._noted(drawn)
        if earlier and earlier.stop == ids.start:
            ids = range(earlier.start, max(earlier.stop, ids.stop))
        if ids != earlier:
            self._note(drawn, ids)
        return ids

    def _noted(self, drawn: Drawn) -> range:
        if drawn.server_start:
            server_start, start, stop = self._store.rows.get(self._note_key(drawn.counter), ("", 0, 0))
            return range(start, stop) if server_start == drawn.server_start else range(0)
        assert self._pairs.table is not None
        start, stop = (self._pairs.table.mark(self._flow.first_resource, DRAWN) or "0 0").split()
        return range(int(start), int(stop))

    def _note(self, drawn: Drawn, ids: range) -> None:
        if drawn.server_start:
            self._store.rows.put(self._note_key(drawn.counter), [drawn.server_start, ids.start, ids.stop])
        else:
            assert self._pairs.table is not None
            self._pairs.table.replace_mark(self._flow.first_resource, DRAWN, f"{ids.start} {ids.stop}")

    def _note_key(self, counter: str) -> str:
        return NOTES + state.digest(self._flow.system, counter)
