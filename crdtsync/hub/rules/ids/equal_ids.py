"""Chooses the same id for a row in all databases with `ids = "ranges"`, although its entity has local ids.

Such a database still has a pair table, and only the choice of a new row's id differs.  So a wish that cannot be met, as
when another row has the id, costs nothing but the equality.

| the row was made                    | its id                                                                  |
|-------------------------------------|-------------------------------------------------------------------------|
| in one of these databases           | is the one that its key spells, which is from that database's range     |
| anywhere else, as in a SQLite file  | is drawn once, from one of their ranges, and stored in the hub's state  |

A table that only the hub writes gets these ids too, in any kind of database.  With several nodes, `assigned_ids.py`
stores the id of another database's row before any of them needs it.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import closing

from crdtsync.hub.config.ids import IdColumns, ranged_tables
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.rules.ids.pairs import ID_MAX, Pairs
from crdtsync.hub.rules.ids.ranges.claims import own_ids
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

_drawing: dict[str, threading.Lock] = defaultdict(threading.Lock)  # by entity


def drawn_prefix(entity: str) -> str:
    return f"{state.IDS}{entity}/drawn/"


def gets_equal_ids(config: HubConfig, table: IdColumns) -> bool:
    ranged = {flow.system for flow in ranged_tables(config, table.flow.entity)}
    return table.flow.system in ranged or (bool(ranged) and not table.is_read)


class EqualIds:
    """Of one table.  Use it within the transaction that inserts the rows."""

    def __init__(self, config: HubConfig, store: State, pairs: Pairs, first_system: str) -> None:
        """`first_system` is the one whose ids are the plain keys."""
        self._config, self._store, self._pairs, self._flow = config, store, pairs, pairs.flow
        self._ranged = {flow.system: flow for flow in ranged_tables(config, pairs.flow.entity)}
        self._reached = [flow for name, flow in self._ranged.items() if reaches(config, name, store)]
        self._spellings = [Spelling(system, system == first_system) for system in self._ranged]
        self._prefix = drawn_prefix(pairs.flow.entity)

    @property
    def has_range(self) -> bool:
        return self._flow.system in self._ranged

    def free_ids(self, keys: Sequence[str]) -> dict[str, int]:
        """By key, the id that a record has in the other databases, where this table can take it."""
        spelled = self._spelled(keys)
        return self._free(self._outside_own_range(spelled) | self._drawn([key for key in keys if key not in spelled]))

    def spelled_ids(self, keys: Collection[str]) -> dict[str, int]:
        """Like `free_ids`, but only for the rows that were made in a database with a range."""
        return self._free(self._outside_own_range(self._spelled(keys)))

    def _outside_own_range(self, ids: dict[str, int]) -> dict[str, int]:
        """An id within it is from before the ranges.  The application may be about to get it from the sequence."""
        own = own_ids(self._config, self._store, self._flow, self._pairs.column) if self.has_range else None
        return {key: id for key, id in ids.items() if id not in (own or ())}

    def _spelled(self, keys: Collection[str]) -> dict[str, int]:
        found = ((key, id) for each in self._spellings for key, id in each.ids_in(keys) if key == each.key(id))
        return {key: id for key, id in found if abs(id) <= ID_MAX}

    def _free(self, ids: dict[str, int]) -> dict[str, int]:
        by_id = {id: key for key, id in ids.items()}
        taken = self._pairs.with_rows(by_id) | self._pairs.keys(by_id).paired.keys()
        return {key: id for id, key in by_id.items() if id not in taken}

    def _drawn(self, keys: list[str]) -> dict[str, int]:
        """An id is on disk before any database has it."""
        if not keys:
            return {}
        rows = self._store.rows
        with _drawing[self._flow.entity]:
            stored = zip(keys, rows.packed(self._prefix, keys), strict=True)
            ids: dict[str, int] = {key: codec.unpack(row) for key, row in stored if row is not None}
            if self._reached and (new := [key for key in keys if key not in ids]):
                ids |= zip(new, self._draw(len(new)), strict=True)
                for some in chunks(new):
                    rows.put_packed({self._prefix + key: codec.pack(ids[key]) for key in some})
                self._store.node.sync()
        return ids

    def _draw(self, count: int) -> list[int]:
        """A sequence gives no number twice, even after a rollback."""
        if self.has_range:
            return self._pairs.db.take(self._flow, count, -ID_MAX)
        flow = self._reached[0]
        with closing(known_connector(self._config, flow.system, self._store)) as connector:
            assert isinstance(connector, NumbersRows)
            return connector.numbering().take(flow, count, -ID_MAX)
