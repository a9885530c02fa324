"""Says whether a row that has the local id of a record is that record.  Likeness proves nothing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import product
from numbers import Number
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

        All are by key.  A row that is proven leaves the choice, with its record.  A number can agree by chance, or be
        made from the id.  So a row that has got a value of another record needs more telling values than that one.
        """
        old = {key: self._mapper.fields.unseal(values) for key, values in records.items()}
        new = {key: self._mapper.read(row) or {} for key, row in rows.items()}
        had = {(name, str(value)) for values in old.values() for name, value in values.items() if value is not None}
        groups: dict[frozenset[str], list[str]] = {}  # the keys, by the fields that their rows have kept
        for key in changed.keys() & new.keys():
            (proof, differences), row = changed[key], new[key]
            weights = {name: self._weight(name, row[name]) for name in (row.keys() & old[key]) - self._key}
            moved = max((weights[n] for n in weights.keys() & differences if (n, str(row[n])) in had), default=0)
            bar = NAME if moved and proof == "other" else min(moved, SERIAL)
            groups.setdefault(frozenset(n for n in weights.keys() - differences if weights[n] > bar), []).append(key)
        for kept, side in product(sorted(groups, key=lambda kept: (-len(kept), sorted(kept))), (old, new)):
            counts = Counter({repr(each): repr([*map(each.get, kept)]) for each in side.values()}.values())
            if any(counts[repr([*map(side.pop(key).get, kept)])] > 1 for key in groups[kept]):
                return False
        return True

    def _weight(self, name: str, value: Any) -> int:
        is_number = isinstance(value, Number) and name not in self._references
        return NUMBER if is_number else NAME if self._names_row(name, value) else SERIAL

    def _names_row(self, name: str, value: Any) -> bool:
        return name in self._references or not (isinstance(value, int | str) and SERIAL_NUMBER.fullmatch(str(value)))


def unique_keys(connector: Connector, table: IdColumns) -> Sequence[Sequence[str]]:
    definition = connector.catalogue().table(table.flow.resource)
    return definition.unique_keys if definition else ()


def key_fields(route: Route) -> set[str]:
    """Return the fields that hold the columns of a flow's key."""
    return set(sql.fields_from(route.flow, route.flow.key_paths))
