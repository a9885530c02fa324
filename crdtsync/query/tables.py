"""A table of records in SQLite, whose columns and their types follow from the records that it holds now.

Each row refers to its *shape*: the names and types of its fields. Counting the rows of each shape tells when a field or
a kind of value has come or gone, so the columns never depend on records that no longer exist.
"""

from __future__ import annotations

import json
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import chain, count, repeat
from typing import Any

import msgspec

from crdtsync.query import types, values
from crdtsync.query.decimals import Cell
from crdtsync.query.descriptions import Description
from crdtsync.query.types import Kind, Type

KEY, VALUE = "_key", "_value"  # the columns for a record's key, and for a value that is not a mapping
COLUMNS_MAX = 1000
VARIABLES_MAX = 32_766  # of one SQLite statement
ROWS_AT_ONCE = 256  # per statement. Each one releases the GIL, and may wait 5 ms to get it back from a busy thread.

Shape = tuple[tuple[str, ...], tuple[Type, ...]]  # field names, and the type of each
Record = tuple[str, Any]  # the key without the table's prefix, and the value


class SavedShape(msgspec.Struct, array_like=True):
    number: int
    rows: int
    fields: list[tuple[str, int, int]]  # name, kinds, scale


class SavedTable(msgspec.Struct):
    """What a `Table` knows besides its rows."""

    name: str
    width: int
    slots: dict[str, int]
    shapes: list[SavedShape]
    indexes: list[tuple[str, ...]]
    description: Description | None = None


class Table:
    """One table. The caller serializes the calls, and encloses those that write in a transaction.

    After an exception or a rollback, it no longer describes its rows and must be dropped.
    """

    def __init__(self, connection: sqlite3.Connection, saved: SavedTable) -> None:
        self.name = saved.name  # in SQLite
        self.schema_version = 0  # rises when the columns, their types or the indexes change
        self.version = 0  # rises when rows change
        self.indexes = list(saved.indexes)
        self.description = saved.description  # the caller gives the records the columns of their keys
        self._connection = connection
        self._width = saved.width  # SQLite's columns for fields are c0 to c{width - 1}
        self._slots = dict(saved.slots)  # the number of each field's column
        self._numbers: dict[Shape, int] = {}
        self._shapes: dict[int, Shape] = {}
        self._rows: Counter[int] = Counter()  # by the number of their shape
        self._types: defaultdict[str, Counter[Type]] = defaultdict(Counter)  # the shapes with each field and type
        for shape in saved.shapes:
            names = tuple(name for name, _, _ in shape.fields)
            self._add_shape((names, tuple(Type(Kind(kinds), scale) for _, kinds, scale in shape.fields)), shape.number)
            self._rows[shape.number] = shape.rows
        self._unused_numbers = count(max(self._shapes, default=0) + 1)

    @classmethod
    def create(cls, connection: sqlite3.Connection, name: str, description: Description | None = None) -> Table:
        """Create an empty table. `name` is written into SQL as it is."""
        connection.execute(f"create table {name} (key text not null unique, shape integer not null)")
        return cls(connection, SavedTable(name, 0, {}, [], [], description))

    def saved(self) -> SavedTable:
        """Return what is needed to use the table again over another connection."""
        shapes = [
            SavedShape(
                number,
                self._rows[number],
                [(name, int(each.kinds), each.scale) for name, each in zip(*shape, strict=True)],
            )
            for number, shape in self._shapes.items()
        ]
        return SavedTable(self.name, self._width, self._slots, shapes, self.indexes, self.description)

    def drop(self) -> None:
        """Delete the table."""
        self._connection.execute(f"drop table if exists {self.name}")

    # -- columns

    def __len__(self) -> int:
        return self._rows.total()

    @property
    def empty(self) -> bool:
        """Whether it has no rows."""
        return not self._shapes

    @property
    def complete(self) -> bool:
        """Whether every field has a column. Beyond COLUMNS_MAX, a new field gets none."""
        return self._types.keys() <= self._slots.keys()

    @property
    def needs_rebuild(self) -> bool:
        """Whether a field got no column, although there would be one for it now."""
        return len(self._slots) < COLUMNS_MAX and not self.complete

    def columns(self) -> list[tuple[str, str, Type]]:
        """Return the name, SQLite's name and the type of the key, and of each field that is indexed or in a record."""
        fields = [
            (name, f"c{slot}", types.union(self._types.get(name, ()))) for name, slot in sorted(self._slots.items())
        ]
        return [(KEY, "key", types.TEXT), *fields]

    def names(self) -> dict[str, str]:
        """Return what SQLite's names of the indexes and the indexed columns stand for."""
        found = {self._index_name(fields): f"({', '.join(fields)})" for fields in self.indexes}
        found[f"sqlite_autoindex_{self.name}_1"] = f"({KEY})"
        return found

    def has_cell(self, text: str) -> bool:
        """Return whether any field has this value. It reads all rows."""
        columns = [sql for name, sql, its_type in self.columns() if name != KEY and Kind.TEXT in its_type.kinds]
        query = f"select 1 from {self.name} where ? in ({', '.join(columns)}) limit 1"
        return bool(columns) and self._connection.execute(query, [text]).fetchone() is not None

    def _give_column(self, name: str) -> None:
        if name in self._slots or len(self._slots) >= COLUMNS_MAX:
            return
        slot = len(self._slots)
        if slot == self._width:
            self._connection.execute(f"alter table {self.name} add column c{slot}")
            self._width += 1
        else:
            slot = min(set(range(self._width)).difference(self._slots.values()))
        self._slots[name] = slot

    def _release_column(self, name: str) -> None:
        """Free the column of a field that no record has, unless it is indexed. All its cells are null."""
        if name not in self._types and not any(name in fields for fields in self.indexes):
            self._slots.pop(name, None)

    # -- indexes

    def set_indexes(self, wanted: Sequence[tuple[str, ...]]) -> None:
        """Create and drop indexes, each over the named fields, so that there are exactly these."""
        for fields in [each for each in self.indexes if each not in wanted]:
            self._connection.execute(f"drop index {self._index_name(fields)}")
            self.indexes.remove(fields)
            self.schema_version += 1
            for name in fields:
                self._release_column(name)
        for fields in [each for each in wanted if each not in self.indexes]:
            named = [name for name in fields if name != KEY]
            if len(self._slots.keys() | named) > COLUMNS_MAX or any(self._lacks_column(name) for name in named):
                continue
            for name in named:
                self._give_column(name)
            columns = ", ".join(map(self._column, fields))
            self._connection.execute(f"create index {self._index_name(fields)} on {self.name} ({columns})")
            self.indexes.append(fields)
            self.schema_version += 1

    def _lacks_column(self, name: str) -> bool:
        return name in self._types and name not in self._slots

    def _column(self, name: str) -> str:
        return "key" if name == KEY else f"c{self._slots[name]}"

    def _index_name(self, fields: tuple[str, ...]) -> str:
        return "_".join((self.name, *map(self._column, fields)))

    # -- rows

    def apply(self, records: Sequence[Record], deleted: Sequence[str] = ()) -> None:
        """Insert or replace records, and delete the rows with the keys in `deleted`. No key may be given twice."""
        if not records and not deleted:
            return
        replaced = self._shapes_of([*(key for key, _ in records), *deleted]) if self._shapes else {}
        if deleted:
            self._connection.execute(
                f"delete from {self.name} where key in (select value from json_each(?))", [json.dumps(deleted)]
            )
        alike: defaultdict[tuple[tuple[str, ...], tuple[type, ...]], list[tuple[Any, ...]]] = defaultdict(list)
        for key, value in records:
            fields = fields_of(value) if type(value) is not dict or KEY in value else value
            alike[tuple(fields), tuple(map(type, fields.values()))].append((key, *fields.values()))
        for (names, _), rows in alike.items():
            self._insert(names, rows)
        self._rows.subtract(replaced)
        for number in replaced:
            if not self._rows[number]:
                self._remove_shape(number)
        self.version += 1

    def _shapes_of(self, keys: list[str]) -> dict[int, int]:
        """Count the rows with these keys by their shape."""
        query = f"select group_concat(shape) from json_each(?) as given cross join {self.name} t on t.key = given.value"
        (numbers,) = self._connection.execute(query, [json.dumps(keys)]).fetchone()
        return {int(number): rows for number, rows in Counter(numbers.split(",") if numbers else ()).items()}

    def _insert(self, names: tuple[str, ...], rows: list[tuple[Any, ...]]) -> None:
        """Insert rows of (key, *values) that have the same fields, with values of the same classes."""
        keys, *columns = zip(*rows, strict=True)
        converted = [values.to_cells(column) for column in columns]
        for name in names:
            if name not in self._types:  # a field that once got no column has rows without it
                self._give_column(name)
        shapes = self._count_shapes(names, [found for _, found in converted], len(rows))
        kept = {
            self._slots[name]: cells for name, (cells, _) in zip(names, converted, strict=True) if name in self._slots
        }
        heading = ", ".join(["key", "shape", *(f"c{slot}" for slot in kept)])
        width = len(kept) + 2
        cells: list[Cell] = list(chain.from_iterable(zip(keys, shapes, *kept.values(), strict=True)))
        start = 0
        while start < len(rows):
            size = min(len(rows) - start, ROWS_AT_ONCE, VARIABLES_MAX // width)
            size = 1 << (size.bit_length() - 1)  # few different statements, so that they stay prepared
            marks = ",".join([f"({','.join('?' * width)})"] * size)
            self._connection.execute(
                f"insert or replace into {self.name} ({heading}) values {marks}",
                cells[start * width : (start + size) * width],
            )
            start += size

    def _count_shapes(self, names: tuple[str, ...], found: list[Type | Sequence[Type]], rows: int) -> list[int]:
        """Count new rows, and return the number of each one's shape. `found` has the types of each column's cells."""
        if all(isinstance(each, Type) or each.count(each[0]) == rows for each in found):
            common = tuple(each if isinstance(each, Type) else each[0] for each in found)
            numbers = [self._number((names, common))] * rows
        else:
            columns: list[Iterable[Type]] = [repeat(each) if isinstance(each, Type) else each for each in found]
            numbers = [self._number((names, row)) for row in zip(*columns, strict=False)]
        self._rows.update(numbers)
        return numbers

    def _number(self, shape: Shape) -> int:
        return self._numbers.get(shape) or self._add_shape(shape, next(self._unused_numbers))

    def _add_shape(self, shape: Shape, number: int) -> int:
        self.schema_version += not self._shapes
        self._numbers[shape], self._shapes[number] = number, shape
        for name, its_type in zip(*shape, strict=True):
            self.schema_version += its_type not in self._types[name]
            self._types[name][its_type] += 1
        return number

    def _remove_shape(self, number: int) -> None:
        shape = self._shapes.pop(number)
        del self._numbers[shape], self._rows[number]
        self.schema_version += not self._shapes
        for name, its_type in zip(*shape, strict=True):
            counts = self._types[name]
            counts[its_type] -= 1
            if not counts[its_type]:
                del counts[its_type]
                self.schema_version += 1
            if not counts:
                del self._types[name]
                self._release_column(name)


def fields_of(value: Any) -> dict[str, Any]:
    """Return the columns of any value. A field with the name of the key's column is none."""
    if type(value) is not dict:
        return {VALUE: value}
    return {name: item for name, item in value.items() if name != KEY}
