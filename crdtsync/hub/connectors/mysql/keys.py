"""Keys in SQL.  The server converts and compares leniently, so a key becomes a value of its column's type first."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any

from crdtsync.hub.connectors.mysql import values
from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.literals import literals_of
from crdtsync.hub.connectors.mysql.tables import Column, Relation
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.spelling import binary_key, duration_key, key_text

Key = tuple[Any, ...]  # values as they are read from the table

KEYS_AT_ONCE = 500
BINARY = ("binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob")


class KeyColumns:
    def __init__(self, table: Relation, names: Sequence[str]) -> None:
        self.names, self._columns = names, [table.columns[name] for name in names]
        # The server would scan a small table, and a locking read would then meet the locks of other rows.
        is_primary = any(each.sql == "`PRIMARY`" and set(each.columns) == set(names) for each in table.indexes)
        self.table_by_index = f"{table.sql} FORCE INDEX (PRIMARY)" if is_primary else table.sql
        # It would also scan the whole index if that had all selected columns, so a read names one more.
        readable = (name for name, column in table.columns.items() if column.is_readable and not column.generated)
        others = [name for name in readable if name not in names]
        self._beyond_index = f"LENGTH({quote(others[0])})" if is_primary and others else "0"

    def selects(self, columns: str, keys: Iterable[Key], locking: str) -> Iterator[str]:
        """Yield queries that touch only the rows of the keys.  Each row has a last value without meaning."""
        for condition in self.any_of(keys):
            yield f"SELECT {columns}, {self._beyond_index} FROM {self.table_by_index} WHERE {condition} {locking}"

    def counting(self, condition: str, keys: Sequence[Key], variable: str, locking: str) -> str:
        """Return a query like those of `selects`, which puts into a variable how many of the rows meet a condition."""
        totals = f"coalesce(sum({condition}), 0), sum({self._beyond_index}) INTO {variable}, @crdtsync_unused"
        return f"SELECT {totals} FROM {self.table_by_index} WHERE {self.among(self.branches(keys)[1])} {locking}"

    def of_row(self, row: Mapping[str, Any]) -> Key:
        return tuple([row[name] for name in self.names])

    def given(self, key_data: Mapping[str, Any]) -> list[str]:
        return [str(key_data[name]) for name in self.names]

    def stored(self, key_data: Mapping[str, Any]) -> Key:
        """What the table stores for the key of a write.  Raises Unfit."""
        return tuple(map(_stored, self._columns, self.given(key_data)))

    def stored_as_given(self, keys_data: Sequence[Mapping[str, Any]]) -> list[Key] | None:
        """`stored` of each, if the table spells them all as they are given."""
        columns = []
        for column in self._columns:
            given = [str(key_data[column.name]) for key_data in keys_data]
            try:
                if column.type in values.INTEGERS:
                    stored: list[Any] = list(map(int, given))
                else:
                    stored = given if column.type == "varchar" else [_stored(column, text) for text in given]
            except ValueError:
                return None
            if stored is not given and list(map(str if column.type in values.INTEGERS else key_text, stored)) != given:
                return None
            columns.append(stored)
        return list(zip(*columns, strict=True)) or None

    def literals(self, key: Key) -> list[str]:
        return list(map(values.literal, self._columns, key))

    def fits(self, key: Key) -> bool:
        """A key from the log may be from before a change of its columns' types."""
        try:
            "".join(self.literals(key)).encode()
        except (values.Unfit, UnicodeError):
            return False
        return True

    def equal(self, key: Key) -> str:
        """The condition for the rows that the server takes to have a key."""
        return " AND ".join(f"{quote(name)} = {v}" for name, v in zip(self.names, self.literals(key), strict=True))

    def identical(self, key: Key) -> str:
        """The condition for the rows that have exactly this key."""
        conditions = [self.equal(key)]
        for column, value in zip(self._columns, key, strict=True):
            if _is_lenient(column):
                stored = f"CAST(CONVERT({quote(column.name)} USING utf8mb4) AS BINARY)"
                conditions.append(f"{stored} = X'{str(value).encode().hex()}'")
        return " AND ".join(conditions)

    def any_of(self, keys: Iterable[Key]) -> Iterator[str]:
        """Conditions of a bounded size, which together select the rows of the keys."""
        return (self.among(self.branches(some)[1]) for some in chunks(keys, KEYS_AT_ONCE))

    def branches(self, keys: Sequence[Key]) -> tuple[str, list[str]]:
        """For a CASE that tells the rows of the keys apart: what follows CASE, and what follows each WHEN."""
        columns = list(map(literals_of, self._columns, zip(*keys, strict=True)))
        if len(self.names) == 1:
            return quote(self.names[0]), columns[0]
        pairs = zip(map(quote, self.names), columns, strict=True)
        terms = [[f"{name} = {literal}" for literal in literals] for name, literals in pairs]
        return "", [f"({' AND '.join(each)})" for each in zip(*terms, strict=True)]

    def among(self, branches: list[str]) -> str:
        """The condition for the rows of some `branches`."""
        return f"{quote(self.names[0])} IN ({', '.join(branches)})" if len(self.names) == 1 else " OR ".join(branches)

    def beyond(self, key: Key, operator: str) -> str:
        """The rows after a key (`>`), or up to it (`<=`).  MariaDB would use no index to compare whole rows."""
        pairs = list(zip(map(quote, self.names), self.literals(key), strict=True))
        condition = f"{pairs[-1][0]} {operator} {pairs[-1][1]}"
        for name, value in reversed(pairs[:-1]):
            condition = f"{name} {operator[0]} {value} OR {name} = {value} AND ({condition})"
        return f"({condition})"


def texts(key: Key) -> list[str]:
    """As the hub spells the parts of a key."""
    return list(map(key_text, key))


def _is_lenient(column: Column) -> bool:
    """Whether the server may take two different keys for equal, by case, accents or trailing spaces."""
    is_exact = (column.collation or "").endswith(("_nopad_bin", "_0900_bin"))
    return column.charset is not None and column.type != "json" and not is_exact


def _stored(column: Column, text: str) -> Any:
    if column.type in values.WHOLE_NUMBERS:
        return int(values.literal(column, int(text) if values.WHOLE_NUMBER.fullmatch(text) else text))
    if column.type in BINARY:
        raw = text.encode() if (binary := binary_key(text)) is None else binary
        return raw.ljust((column.length or 0) if column.type == "binary" else 0, b"\0")
    if column.type not in values.PARSERS:
        values.literal(column, text)
        return text if column.type != "char" else _stored_text(column, text.rstrip(" "))
    if column.type in values.NUMBERS:
        text = values.literal(column, text)
    elif column.type in ("datetime", "timestamp"):
        text = values.moment(text)
    elif column.type == "time" and (span := duration_key(text)) is not None:
        text = values.duration(span)
    value = values.PARSERS[column.holds](text.encode())
    if column.type in values.TEMPORAL and isinstance(value, str) and not values.ZERO_DATE.fullmatch(value):
        raise values.Unfit(f"the column {column.name!r} takes only dates")
    if _loses_digits(column, value):
        raise values.Unfit(f"the column {column.name!r} would round the key")
    return value


def _stored_text(column: Column, text: str) -> Any:
    return values.uuid_or_text(text) if column.holds == "uuid" else text


def _loses_digits(column: Column, value: Any) -> bool:
    scale = column.scale or 0
    if isinstance(value, Decimal):
        return len(f"{value:f}".partition(".")[2].rstrip("0")) > scale
    fraction = value.microseconds if isinstance(value, timedelta) else getattr(value, "microsecond", 0)
    return bool(fraction % 10 ** max(6 - scale, 0))
