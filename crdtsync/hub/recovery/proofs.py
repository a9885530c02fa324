"""Says whether a row that has the local id of a record is that record.  Likeness proves nothing."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal, NamedTuple

from crdtsync.hub.config.ids import IdColumns, field_of, match_fields
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import sql
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.rules.ids.digests import SERIAL_NUMBER
from crdtsync.hub.store.links.edit import Snapshot

Values = Mapping[str, Any]  # by field


class Compared(NamedTuple):
    """`match` or a unique key says `same` or `other`.  If that is a serial number, a counter may have repeated it."""

    proof: Literal["equal", "same", "same number", "other", "unknown"]
    differences: dict[str, tuple[Any, Any]]  # by field, the record's value and the row's

    @property
    def is_record(self) -> bool:
        return self.proof in ("equal", "same")


class Proofs:
    """Compares the rows of one table, which have the hub's keys, with their records."""

    def __init__(self, route: Route, table: IdColumns, unique_keys: Iterable[Sequence[str]]) -> None:
        self._mapper, self._references = route.reading, table.references
        self._match = match_fields(route.mapper.fields.entity)
        keys = ({field_of(table.flow, name): name for name in key if name != table.id} for key in unique_keys)
        self._unique_keys = [key for key in keys if key]  # each has its columns by field

    def values(self, key: str, row: dict[str, Any], *states: Values) -> Snapshot | None:
        """Return a row's fields in the form in which the `states` have them, or None if it is invalid."""
        with suppress(Invalid, ValueError):
            return self._mapper.fields.comparable(key, self._mapper.read(row) or {}, *states)
        return None

    def compare(self, key: str, row: dict[str, Any], *states: Values) -> Compared:
        """Each of the `states` has values that the record is known to have had in this table."""
        if (values := self.values(key, row, *states)) is None:
            return Compared("unknown", {})
        had = {name: known for name in values if (known := [each[name] for each in states if name in each])}
        changed = {n: (had[n][0], values[n]) for n in had if not any(same(values[n], each) for each in had[n])}
        if not changed:
            return Compared("equal", changed)
        if self._match and had.keys() >= {*self._match}:
            return Compared("same" if changed.keys().isdisjoint(self._match) else "other", changed)
        keys = [each for each in self._unique_keys if all(name in had and values[name] is not None for name in each)]
        names = [each for each in keys if any(self._names_row(column, row[column]) for column in each.values())]
        if kept := [each for each in keys if changed.keys().isdisjoint(each)]:
            return Compared("same" if any(each in names for each in kept) else "same number", changed)
        return Compared("other" if names else "unknown", changed)

    def has_moved_row(self, rows: Mapping[str, Values], known: Mapping[str, Values]) -> bool:
        """Return whether a row has all values, the `match` or a unique key of another record.  Both are by key."""
        for names in filter(None, ({name for row in rows.values() for name in row}, self._match, *self._unique_keys)):
            had, has = ({key: repr([*map(each[key].get, names)]) for key in each} for each in (known, rows))
            if ({*had.values()} - {repr([None] * len(names))}) & {has[key] for key in has if has[key] != had[key]}:
                return True
        return False

    def _names_row(self, column: str, value: Any) -> bool:
        return column in self._references or not (isinstance(value, int | str) and SERIAL_NUMBER.fullmatch(str(value)))


def unique_keys(connector: Connector, table: IdColumns) -> Sequence[Sequence[str]]:
    definition = connector.catalogue().table(table.flow.resource)
    return definition.unique_keys if definition else ()


def key_fields(route: Route) -> set[str]:
    """Return the fields that hold the columns of a flow's key."""
    return set(sql.fields_from(route.flow, route.flow.key_paths))
