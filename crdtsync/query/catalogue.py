"""Which tables a store has: what their names stand for, `show tables` and `describe`, and the warning for a typo.

Nothing here needs the index. A caller learns only of the tables and records that it may read.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from difflib import get_close_matches
from typing import Any

import msgspec

from crdtsync.errors import BucketNotHeld, QueryError
from crdtsync.query import descriptions, types, values
from crdtsync.query.copies import Host, description_of
from crdtsync.query.descriptions import Column
from crdtsync.query.feed import Selection
from crdtsync.query.request import Request
from crdtsync.query.results import Rows
from crdtsync.query.syntax import TableName
from crdtsync.query.tables import KEY, fields_of
from crdtsync.query.types import Kind, Type
from crdtsync.rows.keys import NAME_MAX
from crdtsync.support.clock import monotonic

LOOKS_MAX = 5000  # at the store, in a search for tables. Each passes a whole table, or one key that is in none
SUGGESTIONS_SECONDS = 5.0  # for which they are kept, since a program may poll a table that is still empty
HUB = "~hub/"
LAST = "\U0010ffff"  # sorts after the rest of a key
KIND_NAMES = {
    Kind.BOOL: "boolean",
    Kind.INT: "integer",
    Kind.FLOAT: "float",
    Kind.DECIMAL: "decimal",
    Kind.DURATION: "duration",
    Kind.TEXT: "text",
    Kind.DATE: "date",
    Kind.TIME: "time",
    types.DATETIMES: "datetime",
    Kind.UUID: "uuid",
    Kind.JSON: "json",
    Kind.BYTES: "bytes",
}


class _Names:
    """The names that the hub has published for the tables of one bucket."""

    def __init__(self, packed: object) -> None:
        self.packed, self._exact = packed, dict[str, str]()
        if isinstance(packed, bytes):
            with suppress(msgspec.DecodeError):
                self._exact = msgspec.msgpack.decode(packed, type=dict[str, str])
        self.tables = set(self._exact.values())
        self._others: defaultdict[str, list[str]] = defaultdict(list)  # by table, its names in its database
        self._in_any_case: defaultdict[str, set[str]] = defaultdict(set)
        for name, table in self._exact.items():
            self._in_any_case[name.lower()].add(table)
            if name != table:
                self._others[table].append(name)

    def own_name(self, table: str) -> str:
        """Return what its database calls a table, without a schema that the name does not need."""
        others = self._others.get(table, [])
        short = (rest for name in others if self._exact.get(rest := name.partition(".")[2]) == table)
        return min(short, default="") or min(others, default=table)

    def table(self, name: str) -> str | None:
        found = self._in_any_case.get(name.lower(), ())
        return self._exact.get(name) or (min(found) if len(found) == 1 else None)


class Catalogue:
    """Thread-safe."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._published: dict[str, _Names] = {}  # by bucket
        self._suggestions: dict[tuple[str, str], list[str]] = {}  # by bucket and name
        self._suggested_until = 0.0

    # -- names

    def resolved(self, table: TableName, written: Selection, bucket: str) -> Selection:
        """Return the records that a query of `bucket` means. The `written` ones, with exactly this name, come first."""
        meanings = [(written.bucket, table.name)]
        if table.bucket is not None:  # it may be a schema of the database
            meanings.append((bucket, f"{table.bucket}.{table.name}"))
        for place, name in meanings:
            if (found := self._names(place).table(name)) is not None:
                meant = Selection.whole(place, found)
                return written if meant == written or self._has_keys(written.bucket, written.prefix) else meant
        return written

    def has_bare_keys(self, selection: Selection) -> bool:
        """Return whether a table is read through `BareKeys`."""
        is_known = selection.table in self._names(selection.bucket).tables
        description = description_of(self._host, selection) if is_known else None
        return description is not None and description.has_bare_keys

    def _names(self, bucket: str) -> _Names:
        try:
            packed = self._host.register(bucket, descriptions.NAMES)
        except BucketNotHeld:
            packed = None
        if packed is None:
            return _NO_NAMES
        names = self._published.get(bucket)
        if names is None or names.packed != packed:
            names = self._published[bucket] = _Names(packed)
        return names

    def _has_keys(self, bucket: str, prefix: str) -> bool:
        try:
            return any(self._host.keys(bucket, prefix, ""))
        except BucketNotHeld:
            return False

    def _all_tables(self, bucket: str) -> list[str]:
        return sorted({*self._names(bucket).tables, *self._prefixes(bucket)})

    def _prefixes(self, bucket: str) -> Iterator[str]:
        keys = self._host.keys(bucket, "", "")
        for _ in range(LOOKS_MAX):
            if (key := next(keys, None)) is None:
                return
            table, colon, _ = key.partition(":")
            if key.startswith(HUB):
                keys = self._host.keys(bucket, "", max(HUB + LAST, key))
            elif colon and table:
                yield table
                if len((end := f"{table}:{LAST}").encode()) <= NAME_MAX:
                    keys = self._host.keys(bucket, "", max(end, key))

    def _is_shown(self, request: Request, bucket: str, table: str) -> bool:
        if request.visible is None:
            return True
        prefixes = () if request.readable is None else request.readable(bucket, f"{table}:")
        if prefixes and table in self._names(bucket).tables:
            return True
        return any(self._has_keys(bucket, prefix) for prefix in prefixes)

    def former_tables(self, selections: Sequence[Selection]) -> list[str]:
        """Return a sentence for each of these tables that the hub has kept in step, and no longer does."""
        former = {bucket: self._former(bucket) for bucket in {each.bucket for each in selections}}
        return [
            f"The hub no longer keeps the table {each.table!r} in step, so its records may be out of date."
            for each in dict.fromkeys(selections)
            if each.table in former[each.bucket]
        ]

    def _former(self, bucket: str) -> list[str]:
        with suppress(BucketNotHeld, msgspec.DecodeError):
            if isinstance(packed := self._host.register(bucket, descriptions.FORMER), bytes):
                return msgspec.msgpack.decode(packed, type=list[str])
        return []

    # -- unknown tables

    def warnings(self, request: Request, empty: Sequence[Selection]) -> list[str]:
        """Return a sentence for each of these tables without records that the hub does not know either."""
        unknown = [each for each in dict.fromkeys(empty) if each.table not in self._names(each.bucket).tables]
        return [" ".join(self._unknown(request, each)) for each in unknown]

    def _unknown(self, request: Request, selection: Selection) -> tuple[str, str]:
        """Return the problem and a hint."""
        bucket, table, _ = selection
        place = "" if bucket == request.bucket else f" in the bucket {bucket!r}"
        nearest = next((each for each in self._similar(bucket, table) if self._is_shown(request, bucket, each)), None)
        hint = "`show tables` lists those that have." if nearest is None else f"Did you mean {nearest!r}?"
        return f"No table {table!r}{place} has any records.", hint

    def _similar(self, bucket: str, table: str) -> list[str]:
        if monotonic() > self._suggested_until:
            self._suggestions, self._suggested_until = {}, monotonic() + SUGGESTIONS_SECONDS
        suggestions = self._suggestions
        if (bucket, table) not in suggestions:
            others = {each.lower(): each for each in self._all_tables(bucket) if each != table}
            suggestions[bucket, table] = [others[each] for each in get_close_matches(table.lower(), others, 5)]
        return suggestions[bucket, table]

    # -- listings

    def tables(self, request: Request, *, is_full: bool) -> Rows:
        """Return the result of `show tables`, whose one column programs rely on, or of `show full tables`."""
        found = [each for each in self._all_tables(request.bucket) if self._is_shown(request, request.bucket, each)]
        if not is_full:
            return Rows.of(["name"], [[name] for name in found])
        names = self._names(request.bucket)
        return Rows.of(["name", "own_name"], [[name, names.own_name(name)] for name in found])

    def columns(self, request: Request, selection: Selection) -> Rows:
        """Return the result of `describe`, from the description and the first records. Raises QueryError."""
        bucket, table, prefixes = selection
        description = description_of(self._host, selection)
        records = next(filter(None, (self._host.page(bucket, prefix, "") for prefix in prefixes)), [])
        if not records and table not in self._names(bucket).tables:
            problem, hint = self._unknown(request, selection)
            raise QueryError(problem, hint=hint)
        fields = _columns_of([value for _, value in records])
        columns, key = {KEY: Column(KEY, "text")} | fields, {KEY}
        if description is not None:
            fields.pop(description.copies, None)
            columns, key = {each.name: each for each in description.columns}, set(description.key_names)
            columns |= {name: each for name, each in fields.items() if name not in columns}
            if not (key or description.copies):
                columns[KEY], key = Column(KEY, "text"), {KEY}
        rows = ([name, each.kind, each.scale, name in key, each.personal] for name, each in columns.items())
        return Rows.of(["name", "type", "scale", "is_key", "is_personal"], rows)


_NO_NAMES = _Names(None)


def _columns_of(records: list[Any]) -> dict[str, Column]:
    found: defaultdict[str, set[Type]] = defaultdict(set)
    for record in records:
        for name, value in fields_of(record).items():
            found[name].add(values.to_cell(value)[1])
    return {name: _column(name, types.union(found[name])) for name in sorted(found)}


def _column(name: str, of: Type) -> Column:
    kinds = {word for kind, word in KIND_NAMES.items() if kind & of.kinds}
    if kinds <= {"integer", "float", "decimal"} and len(kinds) > 1:
        kinds = {"decimal" if of.is_decimal else "float"}
    kind = kinds.pop() if len(kinds) == 1 else "any"
    return Column(name, kind, of.scale if of.is_decimal else 0, Kind.MASKED in of.kinds)
