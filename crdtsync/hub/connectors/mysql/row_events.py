"""The events that have the rows of an insert, an update or a deletion."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from crdtsync.hub.connectors.mysql import row_numbers
from crdtsync.hub.connectors.mysql.binlog import HEADER, KIND_AT, Reader, inflated
from crdtsync.hub.connectors.mysql.cells import Cell, cell_of
from crdtsync.hub.connectors.mysql.charsets import Charsets
from crdtsync.hub.connectors.mysql.declared_types import DeclaredType
from crdtsync.hub.connectors.mysql.rows import compiled_columns
from crdtsync.hub.connectors.mysql.table_maps import LoggedColumn, Type
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.mysql.values import Parser
from crdtsync.hub.connectors.sql.tables import GENERATED_KEY

if TYPE_CHECKING:
    from crdtsync.hub._native import MySQLColumns

Row = dict[str, Any]
_Image = list[tuple[str, int, int, Parser | None]]  # the name and the cell of each column; no parser if it is skipped

PLAIN, WITH_EXTRA_DATA, COMPRESSED, COMPRESSED_WITH_EXTRA_DATA = 23, 30, 166, 169  # the kinds of an insert
PARTIAL = 39  # the kind of an update that may have only parts of JSON values
OPERATIONS = {
    first + number: operation
    for first in (PLAIN, WITH_EXTRA_DATA, COMPRESSED, COMPRESSED_WITH_EXTRA_DATA)
    for number, operation in enumerate(("insert", "update", "delete"))
} | {PARTIAL: "update"}
TABLE_NUMBER = slice(HEADER, HEADER + 6)
FLAGS_AT, BODY_AT = HEADER + 6, HEADER + 8
NO_FOREIGN_KEY_CHECKS = 2  # a flag
LOGGED_CASCADES = 16  # a flag of MySQL from 9.6 on: the rows that foreign keys change have events of their own
# The log has these columns even where the catalogue does not.  They serve an index, or number the rows.
HIDDEN = ("!hidden!", "DB_ROW_HASH_", GENERATED_KEY, row_numbers.COLUMN)


_from_bytes = int.from_bytes


class RowReader:
    """Reads the events of a table with certain columns.  Raises Unreadable.

    Of the row before an update it parses only the columns `compared` and the `counters`.
    `former` has the types of columns that `table` no longer has.
    """

    def __init__(
        self,
        columns: Sequence[LoggedColumn],
        table: Relation | None,
        charsets: Charsets,
        json_nulls: Mapping[str, bool],
        compared: Collection[str],
        counters: Collection[str] = (),
        former: Mapping[str, DeclaredType] | None = None,
    ) -> None:
        present = table.columns if table else {}
        former = former or {}
        self._columns, self._old_names = columns, {*compared, *counters}
        self._cells: list[Cell] = [
            cell_of(column, present.get(column.name) or former.get(column.name), charsets, json_nulls)
            for column in columns
        ]
        self.names = {c.name for c in columns if c.name in present or not c.name.startswith(HIDDEN)}
        self._json = [column.name for column in columns if column.type == Type.JSON]
        self._bitmap = (len(columns) + 7) // 8
        self._count_size = 1 if len(columns) < 251 else 3
        self._images: dict[tuple[bytes, bool], _Image] = {}
        self._whole, self._compared_part = self._compiled(self.names), self._compiled(compared)
        self._counters = self._compiled(counters) if counters else None
        self._all = (1 << len(columns)) - 1  # in a bitmap

    def _compiled(self, wanted: Collection[str]) -> MySQLColumns | None:
        return compiled_columns(
            (
                column.name,
                cell.parse if column.name in wanted else None,
                cell.form,
                cell.size,
                cell.prefix,
                *cell.digits,
            )
            for column, cell in zip(self._columns, self._cells, strict=True)
        )

    def packed_rows(self, event: bytes) -> list[bytes] | None:
        """The second parts of `rows`, packed.  None unless they are whole, and no column `compared` has changed."""
        kind = event[KIND_AT]
        if self._whole is None or kind == PARTIAL:
            return None
        at, is_update = self._bitmaps_at(event), OPERATIONS[kind] == "update"
        for _ in range(1 + is_update):
            if _from_bytes(event[at : at + self._bitmap], "little") & self._all != self._all:
                return None
            at += self._bitmap
        if kind >= COMPRESSED:
            event, at = inflated(event[at:]), 0
        return self._whole.logged_rows(event, at, self._compared_part if is_update else None)

    def old_counters(self, event: bytes) -> Sequence[bytes]:
        """Return the packed counters from before each of the `packed_rows`, if those are updates."""
        kind = event[KIND_AT]
        if self._counters is None or OPERATIONS[kind] != "update":
            return ()
        rows = event[self._bitmaps_at(event) + 2 * self._bitmap :]
        old_and_new = self._counters.logged_rows(inflated(rows) if kind >= COMPRESSED else rows, 0, None)
        return old_and_new[::2] if old_and_new else ()

    def _bitmaps_at(self, event: bytes) -> int:
        """Where an event says which columns it has."""
        kind, at = event[KIND_AT], BODY_AT
        if WITH_EXTRA_DATA <= kind < COMPRESSED or kind >= COMPRESSED_WITH_EXTRA_DATA:
            at += event[at] | event[at + 1] << 8
        return at + self._count_size

    def rows(self, event: bytes) -> Iterator[tuple[Row | None, Row]]:
        """For an update, the row before and after it.  Otherwise None and the row.  A session may leave columns out."""
        kind, at, before = event[KIND_AT], self._bitmaps_at(event), None
        if OPERATIONS[kind] == "update":
            before = self._image(event[at : at + self._bitmap], is_old=True)
            at += self._bitmap
        after = self._image(event[at : at + self._bitmap], is_old=False)
        at += self._bitmap
        if kind >= COMPRESSED:
            event, at = inflated(event[at:]), 0
        if not (after or before):  # a row of default values takes no bytes
            yield None, {}
            return
        while at < len(event):
            old, image = None, after
            if before is not None:
                old, at = _read(event, at, before)
                if kind == PARTIAL:
                    image, at = self._without_differences(event, at, after)
            new, at = _read(event, at, image)
            yield old, new

    def _image(self, bitmap: bytes, *, is_old: bool) -> _Image:
        if (image := self._images.get((bitmap, is_old))) is None:
            bits, wanted = int.from_bytes(bitmap, "little"), self._old_names if is_old else self.names
            image = self._images[bitmap, is_old] = [
                (column.name, cell.size, cell.prefix, cell.parse if column.name in wanted else None)
                for number, (column, cell) in enumerate(zip(self._columns, self._cells, strict=True))
                if bits >> number & 1
            ]
        return image

    def _without_differences(self, event: bytes, at: int, image: _Image) -> tuple[_Image, int]:
        """Skip the JSON columns of which MySQL has logged only the changed parts."""
        reader = Reader(event, at)
        bits = reader.number((len(self._json) + 7) // 8) if reader.packed() & 1 else 0
        partial = {name for number, name in enumerate(self._json) if bits >> number & 1}
        skipping = [(name, size, prefix, None if name in partial else parse) for name, size, prefix, parse in image]
        return skipping, reader.at


def _read(event: bytes, at: int, image: _Image) -> tuple[Row, int]:
    start = at + (len(image) + 7 >> 3)
    nulls, at = _from_bytes(event[at:start], "little"), start
    row: Row = {}
    for name, size, prefix, parse in image:
        if nulls & 1:
            if parse is not None:
                row[name] = None
        else:
            if prefix:
                size = event[at] if prefix == 1 else _from_bytes(event[at : at + prefix], "little")
                at += prefix
            if parse is not None:
                row[name] = parse(event[at : at + size])
            at += size
        nulls >>= 1
    return row, at
