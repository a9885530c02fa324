"""Chooses the same id for a row in all systems that have the key `ids`, although its entity has local ids.

Such a database takes new ids from a range or a series of its own.  It still has a pair table, and only the choice of a
new row's id differs.  So a wish that cannot be met, as when another row has the id, costs nothing but the equality.

| the row was made                    | its id                                                                  |
|-------------------------------------|-------------------------------------------------------------------------|
| in one of these databases           | is the one that its key spells, which is from that database's own ids   |
| anywhere else, as in a SQLite file  | is chosen once, and stored in the hub's state                           |

A row from before the databases kept their ids apart can have an id that this one might generate too.  It gets that id
only if the hub has set it aside, or can draw it; see `brought_ids.py` and `original_ids.py`.

A table that only the hub writes gets these ids too, in any kind of database.  With several nodes, `assigned_ids.py`
stores the id of another database's row before any of them needs it.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from functools import cached_property

from crdtsync.hub.config.ids import IdColumns, equal_tables, interleaves
from crdtsync.hub.config.reach import reaches
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.connectors.series import Series
from crdtsync.hub.kit import codec
from crdtsync.hub.mapping.pages import chunks
from crdtsync.hub.rules.identity.checks import known_connector
from crdtsync.hub.rules.ids import brought_ids
from crdtsync.hub.rules.ids.interleaving import stored as series_in_state
from crdtsync.hub.rules.ids.interleaving.strays import trusted_series
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.rules.ids.pairs import ID_MAX, Pairs
from crdtsync.hub.rules.ids.ranges.claims import Claims, own_ids
from crdtsync.hub.rules.ids.ranges.counters import label_of
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

Draw = Callable[[dict[int, str]], dict[str, int]]  # takes keys by their wanted ids, and returns the ids that it has got

_drawing: dict[str, threading.Lock] = defaultdict(threading.Lock)  # by entity


def drawn_prefix(entity: str) -> str:
    return f"{state.IDS}{entity}/drawn/"


def gets_equal_ids(config: HubConfig, table: IdColumns) -> bool:
    systems = {flow.system for flow in equal_tables(config, table.flow.entity)}
    return table.flow.system in systems or (bool(systems) and not table.is_read)


class EqualIds:
    """Serves one table.  Use it within the transaction that inserts the rows."""

    def __init__(self, config: HubConfig, store: State, pairs: Pairs, first_system: str, reserved: range) -> None:
        """`first_system` is the one whose ids are the plain keys.  The table's counter has left out the `reserved`."""
        self._config, self._store, self._pairs, self._flow = config, store, pairs, pairs.flow
        self._first_system, self._reserved = first_system, reserved
        self._tables = {flow.system: flow for flow in equal_tables(config, pairs.flow.entity)}
        ranged = (flow for name, flow in self._tables.items() if config.systems[name].ids == "ranges")
        self._reached = [flow for flow in ranged if reaches(config, flow.system, store)]
        self._prefix = drawn_prefix(pairs.flow.entity)

    @property
    def has_range(self) -> bool:
        return self._config.systems[self._flow.system].ids == "ranges"

    def free_ids(self, keys: Sequence[str], draw: Draw) -> dict[str, int]:
        """By key, the id that a record has in the other databases, where this table can take it."""
        stored = self._stored(keys)
        spelled = self._spelled([key for key in keys if key not in stored])
        wanted = self._free(spelled | stored)
        found = {key: id for key, id in wanted.items() if (key in stored and self.has_range) or self._is_safe(key, id)}
        if len(found) < len(wanted):
            found |= draw({id: key for key, id in wanted.items() if self._may_draw(id)})
        return found | self._free(self._drawn([key for key in keys if key not in spelled and key not in stored]))

    def spelled_ids(self, keys: Collection[str]) -> dict[str, int]:
        """Like `free_ids`, but only for the rows that were made in one of these databases.  It draws nothing."""
        return self._free({key: id for key, id in self._spelled(keys).items() if self._is_safe(key, id)})

    # -- the ids that this database may generate

    @cached_property
    def _own_range(self) -> range | None:
        return own_ids(self._config, self._store, self._flow, self._pairs.column) if self.has_range else None

    @cached_property
    def _own_series(self) -> Series | None:
        """A database that does not keep to its series may generate any id."""
        if not interleaves(self._config, self._flow):
            return None
        return trusted_series(self._store, self._flow.system) or Series(1, 1)

    @cached_property
    def _brought(self) -> dict[str, brought_ids.Brought]:
        return brought_ids.load(self._store, self._flow.entity)

    def _is_safe(self, key: str, id: int) -> bool:
        """Return whether the application cannot be about to get the id from the table's counter."""
        is_own = self._own_series.has(id) and id > 0 if self._own_series else id in (self._own_range or ())
        if not is_own or id in self._reserved:
            return True
        brought = self._brought.get(key.rpartition("-")[0])
        return brought is not None and brought.source == self._flow.system and brought.used < id <= brought.highest

    def _may_draw(self, id: int) -> bool:
        """An insert moves the counter of a series anyway.  One row must not use up more than half of a range."""
        own = self._own_range
        return id > 0 if own is None else id in own[: len(own) // 2]

    # -- the ids that the rows have elsewhere

    def _spelled(self, keys: Collection[str]) -> dict[str, int]:
        found = self._spelled_by(self._tables, keys)
        if others := [key for key in keys if key not in found]:
            found |= self._spelled_by(self._former_systems(), others)
        return found

    def _spelled_by(self, systems: Collection[str], keys: Collection[str]) -> dict[str, int]:
        found: dict[str, int] = {}
        for system in systems:
            spelling = Spelling(system, system == self._first_system)
            if ids := [(key, id) for key, id in spelling.ids_in(keys) if key == spelling.key(id) and abs(id) <= ID_MAX]:
                clashing = self._clashing(system, [id for _, id in ids])
                found |= {key: id for key, id in ids if id not in clashing}
        return found

    def _clashing(self, system: str, ids: list[int]) -> set[int]:
        """Return those that a site has brought although the office has given them to other rows, which keep them."""
        if system not in self._brought or not (old := [id for id in ids if id <= self._brought[system].used]):
            return set()
        records = self._store.rows.packed(state.merged_prefix(self._flow.entity), list(map(str, old)))
        return {id for id, record in zip(old, records, strict=True) if record is not None}

    def _former_systems(self) -> set[str]:
        """Return those that kept their ids apart until they left the file.  Their rows are still there."""
        claims = Claims(self._store).of([label_of(self._flow.entity, self._pairs.column)])
        return {*claims, *series_in_state.systems(self._store)} - self._config.whole.systems.keys()

    def _stored(self, keys: Sequence[str]) -> dict[str, int]:
        rows = zip(keys, self._store.rows.packed(self._prefix, keys), strict=True)
        return {key: codec.unpack(row) for key, row in rows if row is not None}

    def _free(self, ids: dict[str, int]) -> dict[str, int]:
        by_id = {id: key for key, id in ids.items()}
        taken = self._pairs.with_rows(by_id) | self._pairs.keys(by_id).paired.keys()
        return {key: id for id, key in by_id.items() if id not in taken}

    def _drawn(self, keys: list[str]) -> dict[str, int]:
        """An id is on disk before any database has it."""
        if not (keys and self._reached):
            return {}
        with _drawing[self._flow.entity]:
            ids = self._stored(keys)
            if new := [key for key in keys if key not in ids]:
                ids |= zip(new, self._draw(len(new)), strict=True)
                for some in chunks(new):
                    self._store.rows.put_packed({self._prefix + key: codec.pack(ids[key]) for key in some})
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
