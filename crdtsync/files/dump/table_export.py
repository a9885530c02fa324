"""Exports that are written in one piece: xlsx, Parquet, and tables with one row for each key."""

from __future__ import annotations

import csv
import io
import json
import math
import pickle
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import date, datetime
from decimal import Decimal
from itertools import chain, groupby
from typing import Any, BinaryIO

from crdtsync.client.objects import DEADLINE, SETS, Object
from crdtsync.errors import InvalidValue
from crdtsync.files import needing_extra
from crdtsync.files.dump import formats
from crdtsync.files.dump.columns import COLUMN_TYPES, COUNTERS
from crdtsync.files.escaping import escape
from crdtsync.rows import jsonform

REGISTERS = {
    str: "text", int: "integer", float: "float", Decimal: "decimal", bool: "boolean",
    date: "date", datetime: "datetime",
}  # fmt: skip
ARROW = {
    **dict.fromkeys(("integer", *COUNTERS), "int64"), **dict.fromkeys(("boolean", "flag"), "bool"),
    "float": "float64", "date": "date32", "datetime": "timestamp[us]",
}  # fmt: skip
PLAIN_HINT = "Export it without --key-column, or choose a PREFIX that leaves it out."


def write_objects(file: BinaryIO, kind: str, objects: Iterable[Object]) -> None:
    """Write objects as xlsx or Parquet, with the cells of the CSV format.  Raises InvalidValue."""
    rows = chain.from_iterable(map(formats.to_cells, objects))
    _write(file, kind, dict.fromkeys(formats.COLUMNS, "string"), rows, verbatim=True)


def _write(file: BinaryIO, kind: str, columns: dict[str, str], rows: Iterable[Sequence[Any]], verbatim: bool) -> None:
    if kind == "parquet":
        with needing_extra("parquet"):
            from crdtsync.files.parquet import write_parquet
        write_parquet(file, columns, rows)
        return
    with needing_extra("xlsx"):
        from crdtsync.files.xlsx import write_xlsx
    try:
        write_xlsx(file, chain([list(columns)], rows), verbatim)
    except ValueError as error:
        raise InvalidValue(str(error), hint="Export as CSV or Parquet.") from None


class Column:
    """What the values of one field have in common."""

    def __init__(self) -> None:
        self.types: set[str] = set()  # names in COLUMN_TYPES
        self.scale = 0
        self.arrow = True  # whether every value fits the column's Parquet type

    def add(self, one: Object) -> None:
        value, kind = one.value, one.type
        if kind == "lwwregister":
            unusual = value == "" or (type(value) is float and not math.isfinite(value))
            kind = "json" if unusual else REGISTERS.get(type(value), "json")
        if kind == "decimal" and not (value.is_finite() and abs(value.as_tuple().exponent) < 100):
            kind = "json"
        if type(value) is int and value.bit_length() > 1000:
            kind = "json"
        self.types.add(kind)
        if kind == "decimal":
            self.scale = max(self.scale, -value.as_tuple().exponent)
            self.arrow &= self.scale <= 18 and value.adjusted() < 20
        self.arrow &= not (type(value) is int and value.bit_length() > 63) and not getattr(value, "tzinfo", None)

    @property
    def type(self) -> str:
        """The `--type` that reads the column back."""
        return next(iter(self.types)) if len(self.types) == 1 else "json"

    @property
    def arrow_type(self) -> str:
        return (
            ARROW.get(self.type, f"decimal {self.scale}" if self.type == "decimal" else "string")
            if self.arrow
            else "string"
        )

    def cell(self, value: Any, kind: str) -> Any:
        """A value as the format `kind` holds it exactly: typed where it can be, and otherwise as text."""
        if self.type == "json":
            return formats.to_cell(value) or '""'
        if self.type in SETS:
            simple = all(type(item) is str and item and item == item.strip() and "," not in item for item in value)
            return ", ".join(value) if value and simple and value[0][0] != "[" else jsonform.dumps(value)
        if (kind == "parquet" and self.arrow) or (kind == "xlsx" and _fits_sheet(value)):
            return value
        if isinstance(value, date):
            return value.isoformat()
        return str(value).lower() if type(value) is bool else f"{value:f}" if type(value) is Decimal else str(value)


def _fits_sheet(value: Any) -> bool:
    if isinstance(value, date):
        return value.year > 1900 and not getattr(value, "tzinfo", None) and not getattr(value, "microsecond", 0)
    return type(value) in (str, bool) or len(Decimal(str(value)).as_tuple().digits) <= 15


class WideExport:
    """Writes maps as a table with one row for each key: the inverse of `import --key-column`."""

    def __init__(self, key_column: str, key_prefix: str) -> None:
        self._key, self._prefix = key_column, key_prefix
        self.columns: dict[str, Column] = {}
        self.deadlines = 0  # left out

    def write(self, file: BinaryIO, kind: str, objects: Iterable[Object]) -> None:
        """Raises InvalidValue.  The rows wait in a temporary file until all columns are known."""
        with tempfile.TemporaryFile() as spool:
            count = 0
            for key, group in groupby(objects, lambda one: one.key):
                pickle.dump((self._short(key), self._fields(group)), spool)
                count += 1
            spool.seek(0)
            records = (pickle.load(spool) for _ in range(count))
            if kind == "ndjson":
                for key, fields in records:
                    plain = {self._key: key, **{name: jsonform.encode(value) for name, value in fields.items()}}
                    file.write(json.dumps(plain, ensure_ascii=False, separators=(",", ":")).encode() + b"\n")
            elif kind in formats.DELIMITERS:
                rows = chain([[self._key, *self.columns]], self._rows(records, kind))
                _write_text(file.write, rows, formats.DELIMITERS[kind])
            else:
                types = {self._key: "string"} | {name: column.arrow_type for name, column in self.columns.items()}
                _write(file, kind, types, self._rows(records, kind), verbatim=False)

    def _short(self, key: str) -> str:
        if key == self._prefix or not key.startswith(self._prefix):
            raise InvalidValue(f"The key {key!r} is not --key-prefix followed by a name.", hint="Correct --key-prefix.")
        return key.removeprefix(self._prefix)

    def _fields(self, objects: Iterable[Object]) -> dict[str, Any]:
        fields = {}
        for one in objects:
            if one.type == DEADLINE:
                self.deadlines += 1
                continue
            place = repr("/".join([one.key, *one.path]))
            if len(one.path) != 1 or not one.path[0] or one.beside or one.type not in ("lwwregister", *COLUMN_TYPES):
                raise InvalidValue(f"A table with one row per key cannot hold the {one.type} {place}.", hint=PLAIN_HINT)
            if one.path[0] == self._key:
                raise InvalidValue(f"The field {place} has the name of the key column.", hint="Change --key-column.")
            column = self.columns.setdefault(one.path[0], Column())
            column.add(one)
            if len({COLUMN_TYPES[kind].stored for kind in column.types}) > 1:
                raise InvalidValue(f"{place} is a {one.type}, unlike that field of other keys.", hint=PLAIN_HINT)
            fields[one.path[0]] = one.value
        return fields

    def _rows(self, records: Iterable[tuple[str, dict[str, Any]]], kind: str) -> Iterator[list[Any]]:
        for key, fields in records:
            yield [
                key,
                *(each.cell(fields[name], kind) if name in fields else None for name, each in self.columns.items()),
            ]

    def types(self, kind: str) -> dict[str, str]:
        """The `--type` options with which a file of this format imports to the same data."""
        return {
            name: column.type
            for name, column in self.columns.items()
            if COLUMN_TYPES[column.type].stored != "lwwregister"
            or not (column.type == "text" or kind == "ndjson" or (kind == "parquet" and column.arrow_type != "string"))
        }


def _write_text(write: Callable[[bytes], object], rows: Iterable[Sequence[str | None]], delimiter: str) -> None:
    for row in rows:
        line = io.StringIO()
        csv.writer(line, delimiter=delimiter).writerow([escape(cell or "") for cell in row])
        write(line.getvalue().encode())
