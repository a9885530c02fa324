"""Writes the references that no foreign key enforces: those that depend on a type column, and those to deleted rows.

Rows whose types are the same have ordinary references, so each such group is written as if the hub file listed those.

A log or a note often outlasts the row that it refers to.  Such a reference keeps its id if no other row can get that
id.  Otherwise it becomes 0, since the same number would name another row sooner or later.
"""

from __future__ import annotations

import dataclasses
import logging
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from crdtsync.hub.config.ids import IdColumns
from crdtsync.hub.config.reach import is_far_copy
from crdtsync.hub.connector import Result, Write
from crdtsync.hub.rules.ids.keys import as_id
from crdtsync.hub.rules.ids.pairs import ID_MAX, Pair, Pairs
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.rules.ids.types import Parents
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.first_copies import was_ever_read
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

NONE = "0"  # the key that stands for no row

Send = Callable[[IdColumns, list[Write]], list[Result]]
Group = tuple[IdColumns, dict[int, Write]]  # a table without type columns, and its writes by place


class LooseReferences:
    """Writes the loose references of one database."""

    def __init__(
        self,
        config: HubConfig,
        store: State,
        tables: Tables,
        pairs_of: Callable[[str], Pairs | None],
        has_record: Callable[[Flow, str], bool],
    ) -> None:
        """`pairs_of` is like `Tables.pairs`, and may be called in a transaction."""
        self._config, self._store, self._tables = config, store, tables
        self._pairs_of, self._has_record = pairs_of, has_record

    # -- types

    def write(self, table: IdColumns, writes: Sequence[Write], send: Send) -> list[Result]:
        """`send` writes rows of one table that has no type columns."""
        if writes[0].previous is not None:
            return self._rename(table, writes, send)
        groups, results = self.by_type(table, writes)
        for plain, some in groups:
            results.update(zip(some, send(plain, list(some.values())), strict=True))
        return [results[place] for place in range(len(writes))]

    def by_type(self, table: IdColumns, writes: Sequence[Write]) -> tuple[list[Group], dict[int, Result]]:
        """Divide writes into groups with ordinary references.  Also returns, by place, the refusals of the others."""
        found, results, groups = [], {}, defaultdict(list)
        for place, parents in enumerate(self._parents(table, [each.data | each.key_data for each in writes])):
            if parents.problem and not writes[place].deleted:
                results[place] = Result("rejected", parents.problem, curable=True)
            else:
                groups[parents.entities].append(place)
        for entities, places in groups.items():
            plain = dataclasses.replace(table, references=table.references | dict(entities), typed={})
            found.append((plain, {at: _with_ids(table, writes[at]) for at in places}))
        return found, results

    def _rename(self, table: IdColumns, writes: Sequence[Write], send: Send) -> list[Result]:
        """The old key and the new one can have different types."""
        olds = self.located(table, [write.previous or {} for write in writes])
        news = self.located(table, [write.key_data for write in writes])
        results, known = {}, {}
        for place, (old, new) in enumerate(zip(olds, news, strict=True)):
            if old is None:
                results[place] = Result()  # no row has such a key
            elif new is None:
                results[place] = Result("retry", f"The new key refers to a row that {table.flow.system} lacks so far.")
            else:
                known[place] = dataclasses.replace(writes[place], previous=old, key_data=new)
        if known:
            results.update(zip(known, send(dataclasses.replace(table, typed={}), list(known.values())), strict=True))
        return [results[place] for place in range(len(writes))]

    def located(self, table: IdColumns, keys: Sequence[dict[str, Any]]) -> list[dict[str, Any] | None]:
        """Keys with the database's ids in the columns that depend on a type.  None where there is no such id."""
        found: list[dict[str, Any] | None] = list(keys)
        places = defaultdict(list)
        for place, parents in enumerate(self._parents(table, keys) if table.typed else ()):
            for reference in parents.entities:
                places[reference].append(place)
        for (column, entity), some in places.items():
            if (pairs := self._pairs_of(entity)) is not None:
                ids, _ = pairs.ids({str(keys[place][column]) for place in some})
                for place in some:
                    key, id = found[place], ids.get(str(keys[place][column]))
                    found[place] = None if key is None or id is None else key | {column: str(id)}
        return found

    def _parents(self, table: IdColumns, rows: Sequence[dict[str, Any]]) -> list[Parents]:
        """The rows have the hub's keys.  One whose type the database lacks waits for that like for any parent."""
        rows = [dict(row) for row in rows]
        for column in {typed.type_column for typed in table.typed.values()} & table.references.keys():
            if (pairs := self._pairs_of(table.references[column])) is not None:
                ids, _ = pairs.ids({str(row[column]) for row in rows if row.get(column) is not None})
                for row in rows:
                    row[column] = ids.get(str(row.get(column)))
        return self._tables.types.parents(table, rows)

    # -- references to no row

    def stand_ins(
        self, table: IdColumns, writes: Sequence[Write], pairs: Pairs, ids: dict[str, int], lacking: set[str]
    ) -> dict[str, int]:
        """Ids for those of the `lacking` keys that name no record.  Some may be in `ids`, but have no row."""
        columns = [name for name in table.loose if table.references.get(name) == pairs.flow.entity]
        rows = (row for write in writes if not write.deleted for row in (write.key_data, write.data))
        wanted = {str(row[name]) for row in rows for name in columns if row.get(name) is not None} & lacking
        if not wanted or not self._is_read(pairs.flow.entity):
            return {}
        absent = {key for key in {*wanted, NONE} if not self._has_record(pairs.flow, key)}
        if absent.isdisjoint(wanted):
            return {}
        known = {key: id for key, id in (ids | pairs.ids([NONE])[0]).items() if key in absent}
        known |= self._kept(pairs, absent - known.keys())
        # In a key, 0 would make different rows the same.
        if (
            NONE in known
            and not pairs.with_rows([known[NONE]])
            and not any(name in writes[0].key_data for name in columns)
        ):
            if zeroed := sorted((absent & wanted) - known.keys()):
                shown = ", ".join(f"{pairs.flow.entity}:{key}" for key in zeroed[:10])
                log.warning("%s: references to records that do not exist become 0: %s", table.flow.name, shown)
            known = dict.fromkeys(absent, known[NONE]) | known
        return {key: id for key, id in known.items() if key in wanted}

    def _is_read(self, entity: str) -> bool:
        """Until then, a key without a record may yet get one."""
        flows = (flow for flow in self._config.flows_about(entity) if flow.inbound and flow.backfill)
        return all(
            was_ever_read(self._store, flow.name) or is_far_copy(self._config, flow, self._store) for flow in flows
        )

    def _kept(self, pairs: Pairs, keys: set[str]) -> dict[str, int]:
        """Pair those keys with their own numbers, which the database will give to no row."""
        if pairs.table is not None and (equal := self._tables.equal_ids(pairs)) is not None:
            pairs.lock()
            pairs.add_first(ids := equal.spelled_ids(keys))
            return ids
        kept = self._tables.kept(pairs.flow.entity)
        wanted = {id for key in keys if (id := as_id(key)) is not None and (id in kept or -ID_MAX <= id <= 0)}
        if not wanted or pairs.table is None:
            return {}
        pairs.lock()
        free = wanted - pairs.with_rows(wanted) - pairs.keys(wanted).paired.keys()
        pairs.add([Pair(id, 0, str(id)) for id in sorted(free)])
        return {str(id): id for id in free}


def _with_ids(table: IdColumns, write: Write) -> Write:
    """With another type, the same key is another id.  So a new type and its id are set without a comparison."""
    more = dict(_retyped(table, write))
    retyped = {column: each.type_column for column, each in table.typed.items() if each.type_column in write.changed}
    if write.expected and retyped:
        unguarded = {*retyped, *retyped.values()}
        expected = {name: value for name, value in write.expected.items() if name not in unguarded}
        write = dataclasses.replace(write, expected=expected)
    return dataclasses.replace(write, changed=write.changed | more) if more else write


def _retyped(table: IdColumns, write: Write) -> Iterator[tuple[str, Any]]:
    for column, typed in table.typed.items():
        if typed.type_column in write.changed and column not in write.changed and column in write.data:
            yield column, write.data[column]
