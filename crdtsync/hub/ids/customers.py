"""Pairs a database's customers with those that shops have brought, by the entity's `match` fields.

A row that the hub meets for the first time is the record that has its values, unless that has a row here already.  And
before the hub inserts a customer, it looks for a row that it has not met yet.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Any

from crdtsync.hub.connector import Event, Write
from crdtsync.hub.ids.keys import as_id
from crdtsync.hub.ids.pairs import ROWS_AT_ONCE, Pair, Pairs
from crdtsync.hub.mapping.people import People, deciding
from crdtsync.hub.pages import chunks


class CustomerTable:
    def __init__(self, pairs: Pairs, people: People, columns: Sequence[str], has_record: Callable[[str], bool]) -> None:
        """`columns` are those of the `match` fields."""
        self._pairs, self._people, self._columns, self._has_record = pairs, people, columns, has_record
        self._system = pairs.spelling.system

    def _mark(self, row: dict[str, Any]) -> str:
        return self._people.mark(row.get(column) for column in self._columns)

    def _is_unmet(self, id: int, key: str) -> bool:
        """Whether a row has a key of its own making, which no record has."""
        is_own = self._pairs.spelling.id_in(key) == id
        return is_own and self._people.person(key) is None and not self._has_record(key)

    def meet(
        self, events: Sequence[Event], locked: Callable[[], AbstractContextManager[None]], *, is_log: bool
    ) -> None:
        """Call it before the events get the hub's keys.  `locked` is a transaction that may add pairs."""
        pairs, people = self._pairs, self._people
        rows = [
            (id, event)
            for event in events
            if event.resource in ("", pairs.flow.resource) and not (event.deleted or event.error)
            if (id := as_id(event.data.get(pairs.column))) is not None and event.data.keys() >= set(self._columns)
        ]
        keys, twins = pairs.keys({id for id, _ in rows}), dict[int, tuple[str, str]]()
        for id, event in rows:
            key, mark = keys.at(id, event.version if is_log else None), self._mark(event.data)
            with deciding:
                holder = people.holder(mark) if self._is_unmet(id, key) else None
                if holder is not None and not event.own and pairs.table is not None:
                    twins.setdefault(id, (holder, mark))
                elif id not in twins and (people.person(key) is not None or (mark and not event.own)):
                    people.note(key, self._system, mark)
        if twins:
            with locked():
                self._join(twins)

    def _join(self, twins: dict[int, tuple[str, str]]) -> None:
        """`twins` has, by id, the record with a row's values and their mark."""
        pairs, keys = self._pairs, self._pairs.keys(twins)
        ids, known = pairs.ids({holder for holder, _ in twins.values()})
        with_rows, added = pairs.with_rows(set(ids.values())), dict[str, Pair]()
        for id, (holder, mark) in twins.items():
            former = ids.get(holder)
            if former != id and (former in with_rows or holder in added):
                self._people.note(keys.at(id), self._system, mark)
                continue
            self._people.note(holder, self._system, mark, is_own=True)
            if former != id:
                since = keys.since(id) if former is None else max(keys.since(id), known.since(former) + 1)
                added[holder] = Pair(id, since, holder)
        pairs.replace(added.values())

    def adopt(self, writes: Sequence[Write]) -> dict[str, int]:
        """Pair new records with the unmet rows that have their values.  Returns those ids by key.

        Call it in the transaction that would insert them, with the pair table locked.
        """
        pairs, db = self._pairs, self._pairs.db
        wanted = {mark: str(write.key_data[pairs.column]) for write in writes if (mark := self._mark(write.data))}
        values = {str(write.data[self._columns[0]]) for write in writes if self._mark(write.data)}
        texts = {text for value in values if "\0" not in value for text in (value, value.strip().lower())}
        names, table = ", ".join(map(db.quote, (pairs.column, *self._columns))), db.table(pairs.flow.resource)
        found: dict[str, int] = {}
        for some in chunks(texts, ROWS_AT_ONCE):
            where = f"{db.quote(self._columns[0])} IN ({', '.join(map(db.text, some))})"
            rows = db.query(f"SELECT {names} FROM {table} WHERE {where}")
            keys = pairs.keys([int(row[0]) for row in rows])
            for id, *row in rows:
                key = wanted.get(mark := self._people.mark(row))
                if key is not None and key not in found and self._is_unmet(int(id), keys.at(int(id))):
                    self._people.note(key, self._system, mark, is_own=True)
                    pairs.replace([Pair(int(id), keys.since(int(id)), key)])
                    found[key] = int(id)
        return found
