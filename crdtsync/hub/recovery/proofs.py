"""Says whether a row that has the local id of a record is that record.  Likeness proves nothing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from numbers import Number
from typing import Any, Literal, NamedTuple

from crdtsync.hub.config.ids import IdColumns, field_of, match_fields
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import same
from crdtsync.hub.rules.ids.digests import SERIAL_NUMBER
from crdtsync.hub.store.links.edit import Snapshot

Values = Mapping[str, Any]  # by field
NUMBER, SERIAL, NAME = 1, 2, 3  # how telling a value is, such as 5, SO-1004 and Ada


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
        self._mapper, self._references = route.reading, {field_of(table.flow, name) for name in table.references}
        self._match, self._key = match_fields(route.mapper.fields.entity), key_fields(route)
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
        names = [each for each in keys if any(self._names_row(name, row[column]) for name, column in each.items())]
        if kept := [each for each in keys if changed.keys().isdisjoint(each)]:
            return Compared("same" if any(each in names for each in kept) else "same number", changed)
        return Compared("other" if names else "unknown", changed)

    def are_told_apart(self, changed: dict[str, Compared], rows: dict[str, Any], records: Mapping[str, Values]) -> bool:
        """Return whether the values that each `changed` row has kept fit no other of the `rows` and `records`.

        All are by key.  The rows that have kept most come first, and leave the choice once they are proven.
        """
        old = {key: self._mapper.fields.unseal(values) for key, values in records.items()}
        new = {key: self._mapper.read(row) or {} for key, row in rows.items()}
        had = {(name, str(value)) for values in old.values() for name, value in values.items() if value is not None}
        keys = sorted(changed.keys() & new.keys())
        by_kept = grouped(keys, lambda key: self._telling_fields(changed[key], new[key], old[key], had))
        for kept in sorted(by_kept, key=lambda kept: (-len(kept), kept)):
            for side in (old, new):
                distinct = {repr(each): each for each in side.values()}.values()  # equal rows may change places
                counts = Counter(_values_in(each, kept) for each in distinct)
                if any(counts[_values_in(side.pop(key), kept)] > 1 for key in by_kept[kept]):
                    return False
        return True

    def _telling_fields(
        self, compared: Compared, row: Values, record: Values, had: set[tuple[str, str]]
    ) -> tuple[str, ...]:
        """Return the kept fields that count.  `had` has the names and values of all records.

        A number can agree by chance, or be made from the id.  So a row that has got a value of another record needs
        more telling values than that one.
        """
        weights = {name: self._weight(name, row[name]) for name in (row.keys() & record) - self._key}
        changed = weights.keys() & compared.differences
        moved = max((weights[name] for name in changed if (name, str(row[name])) in had), default=0)
        bar = NAME if moved and compared.proof == "other" else min(moved, SERIAL)
        return tuple(sorted(name for name in weights.keys() - changed if weights[name] > bar))

    def _weight(self, name: str, value: Any) -> int:
        is_number = isinstance(value, Number) and name not in self._references
        return NUMBER if is_number else NAME if self._names_row(name, value) else SERIAL

    def _names_row(self, name: str, value: Any) -> bool:
        return name in self._references or not (isinstance(value, int | str) and SERIAL_NUMBER.fullmatch(str(value)))


def _values_in(row: Values, names: Sequence[str]) -> str:
    return repr([row.get(name) for name in names])


def unique_keys(connector: Connector, table: IdColumns) -> Sequence[Sequence[str]]:
    definition = connector.catalogue().table(table.flow.resource)
    return definition.unique_keys if definition else ()


def key_fields(route: Route) -> set[str]:
    """Return the fields that hold the columns of a flow's key."""
    return set(sql.fields_from(route.flow, route.flow.key_paths))
