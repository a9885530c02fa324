"""Says whether a row that has the local id of a record is that record.  Likeness proves nothing."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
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
Table = Mapping[str, Values]  # by key
Kind = Literal["number", "serial", "name"]  # such as 5, SO-1004 and Ada


class Compared(NamedTuple):
    """`match` or a unique key says `same` or `other`.  If that is a serial number, a counter may have repeated it."""

    proof: Literal["equal", "same", "same number", "other", "unknown"]
    differences: dict[str, tuple[Any, Any]]  # by field, the record's value and the row's

    @property
    def is_record(self) -> bool:
        return self.proof in ("equal", "same")


class _Column(NamedTuple):
    """What has become of one field in a table that has replaced another."""

    kind: Kind
    variety: int  # how many different values the records have
    is_key: bool  # it is in `match`, or a name in a unique key
    is_kept: bool  # its values have stayed under their ids, and a renumbering would have shown in them
    has_moved: bool  # a value has left one id and come to another

    def outweighs(self, moved: _Column) -> bool:
        """Edits seem to move values too, as `price + 1` does.  But a kept number or serial may be made from the id."""
        if moved.is_key:
            return False
        if moved.kind == "number":
            return self.kind != "number"
        return self.kind == "name" and self.variety >= moved.variety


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

    def has_kept_ids(
        self, compared: Mapping[str, Compared], rows: Mapping[str, Any], records: Table, *, is_whole: bool
    ) -> bool:
        """Return whether a table has a kept column that outweighs every column in which a value has moved.

        All are by key.  `compared` has the keys with both a row and a record, and `rows` may leave out equal ones.
        """
        old = {key: self._mapper.fields.unseal(values) for key, values in records.items()}
        new = {key: self._mapper.read(row) or {} for key, row in rows.items()}
        names = {name for values in old.values() for name in values} & {name for row in new.values() for name in row}
        columns = [self._column(name, compared, old, new, is_whole=is_whole) for name in names - self._key]
        moved = [each for each in columns if each.has_moved]
        return any(each.is_kept and all(map(each.outweighs, moved)) for each in columns)

    def _column(
        self, name: str, compared: Mapping[str, Compared], old: Table, new: Table, *, is_whole: bool
    ) -> _Column:
        before, after = _texts(old, name), _texts(new, name)
        changed = {key for key in compared if name in compared[key].differences}
        kept = [before[key] for key in compared.keys() - changed if key in before]
        is_mostly_kept = bool(kept) and 2 * len(kept) >= len(compared)
        is_telling = len(set(kept)) > 1 or (len(kept) == 1 and [*before.values()].count(kept[0]) == 1)

        lost, gained = ({side[key] for key in changed if key in side} for side in (before, after))
        removed, added = ({side[key] for key in side if key not in compared} for side in (before, after))
        has_moved = bool(gained & (lost | removed) or lost & added)
        if changed and is_mostly_kept and not is_whole:
            has_moved = True  # the other end of the move may be in another part of the table

        kind = self._kind(name, [values[name] for values in old.values() if values.get(name) is not None])
        is_key = name in self._match or (kind == "name" and any(name in key for key in self._unique_keys))
        is_kept = is_mostly_kept and is_telling and not has_moved
        return _Column(kind, len(set(before.values())), is_key, is_kept, has_moved)

    def _kind(self, name: str, values: Sequence[Any]) -> Kind:
        if name not in self._references and all(isinstance(value, Number) for value in values):
            return "number"
        return "name" if any(self._names_row(name, value) for value in values) else "serial"

    def _names_row(self, name: str, value: Any) -> bool:
        return name in self._references or not (isinstance(value, int | str) and SERIAL_NUMBER.fullmatch(str(value)))


def _texts(table: Table, name: str) -> dict[str, str]:
    """Return a field's values by key, without nulls."""
    return {key: str(values[name]) for key, values in table.items() if values.get(name) is not None}


def unique_keys(connector: Connector, table: IdColumns) -> Sequence[Sequence[str]]:
    definition = connector.catalogue().table(table.flow.resource)
    return definition.unique_keys if definition else ()


def key_fields(route: Route) -> set[str]:
    """Return the fields that hold the columns of a flow's key."""
    return set(sql.fields_from(route.flow, route.flow.key_paths))
