"""Turns the rows of a file into the objects that an import writes."""

from __future__ import annotations

import sqlite3
import unicodedata
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Any, BinaryIO, TypeVar

from crdtsync.client.objects import Object
from crdtsync.errors import CrdtsyncError, EnvironmentFault, InvalidValue
from crdtsync.files import Layout, Reading, Row, UnreadableFile, open_table
from crdtsync.files.dump import bounds, formats
from crdtsync.files.dump.columns import COLUMN_TYPES, COUNTERS, DATES, NUMERIC, text_of
from crdtsync.files.dump.formats import Line
from crdtsync.files.dump.summary import Summary
from crdtsync.files.keys import KeyIndex
from crdtsync.files.notation import Ambiguous, Notation
from crdtsync.files.table import TOO_LARGE, Mark, MissingColumn, folded
from crdtsync.rows import jsonform

T = TypeVar("T")
WIDE_HINT = "To import a table with one row per key, pass --key-column NAME."


@dataclass(frozen=True)
class Options:
    """How to read a file.  The names are those of the flags of `crdtsync import`."""

    format: str = ""
    encoding: str = ""
    delimiter: str = ""
    sheet: str = ""
    decimal_mark: str = ""
    date_order: str = ""
    key_column: str | None = None  # None: the file has the layout of an export
    key_prefix: str = ""
    as_json: bool = False
    types: Mapping[str, str] = field(default_factory=dict)
    duplicates: str = "error"
    skip_keyless: bool = False
    row_max: int = bounds.ROW_BYTES_MAX
    line_max: int = bounds.LINE_BYTES_MAX
    hold_back: bool = False  # whether to leave out a last row that may be incomplete


def flag(option: str) -> str:
    return "--" + option.replace("_", "-")


class Source:
    """A file with the layout of an export: each row is one object.  Its methods raise InvalidValue."""

    def __init__(self, file: BinaryIO, name: str, options: Options) -> None:
        self._name, self._options, self._seekable = name, options, file.seekable()
        self.summary = Summary()
        with self._reporting():
            self.table = open_table(file, name, self._layout())
        if self.table.format != "ndjson" and self.table.columns is None and not options.hold_back:
            raise InvalidValue(f"{name}: The file is empty. The first row must name every column.", hint="")
        evidence = options.types if self._seekable else {}
        self._notation = Notation(
            self.table, flag, options.decimal_mark, options.date_order,
            [name for name, kind in evidence.items() if kind in NUMERIC],
            [name for name, kind in evidence.items() if kind in DATES],
        )  # fmt: skip

    def _layout(self) -> Layout:
        options = self._options
        key, wide = options.key_column or "", options.key_column is not None
        return Layout(
            columns=[key, *options.types] if wide else formats.COLUMNS,
            required=[key] if wide else ["key", "type", "value"],
            format={"tsv": "csv"}.get(options.format, options.format if options.format in ("csv", "ndjson") else ""),
            encoding=options.encoding, delimiter=options.delimiter, sheet=options.sheet, loads=self._loads, option=flag,
            row_max=options.row_max, line_max=options.row_max if wide else options.line_max, verbatim=not wide,
            allow_nul=True, shops=options.duplicates != "merge", streaming=True, growing=options.hold_back,
        )  # fmt: skip

    def _loads(self, line: str) -> Any:
        limit = self._options.row_max
        if len(line) > limit and bounds.type_of(line) not in formats.DIVISIBLE:
            raise ValueError(f"it is larger than {limit:,} bytes, and not a set. Split it, or raise --line-bytes-max")
        try:
            bounds.check_containers(line, limit)
            return jsonform.parse(line)
        except InvalidValue as error:
            raise ValueError(f"{error.message} {error.hint}".rstrip(". ")) from None

    @property
    def appendable(self) -> bool:
        """Whether rows can be added to the file without changing what the earlier ones mean."""
        return self.table.resumable and self._options.duplicates != "last"

    def lines(self, after: Mark | None = None) -> Iterator[Line]:
        """The objects of the rows after a mark."""
        done = after.end if after and not self.table.resumable else 0  # such a table is read again from its start
        reading = Reading(after, self.summary.skip, self.summary.partial.append if self._options.hold_back else None)
        with self._reporting():
            for row in self.table.rows(reading):
                mark = row.mark or Mark(row.number, row.number)
                if mark.end > done or row.error:
                    found = self._at(row, self._objects)
                    self.summary.written += bool(found)
                    for one in found:
                        yield Line(one, mark.line, mark.end, row.size, mark.crc, mark.start or 0)

    def check(self, after: Mark | None = None) -> None:
        """Validate what can be validated before anything is written."""
        if self._seekable:
            with self._reporting():
                self.table.check_encoding(after)

    def close(self) -> None:
        """Remove temporary files.  The caller closes the file itself."""

    def _objects(self, row: Row) -> list[Object]:
        one = formats.from_plain(row.data) if self.table.format == "ndjson" else self._from_cells(row)
        if one.beside:  # a single writer cannot give a field two types
            self.summary.skip("its field holds another type", row.number)
            return []
        return [one]

    def _from_cells(self, row: Row) -> Object:
        key, name, kind = ("" if cell is None else text_of(cell) for cell in map(row.data.get, formats.COLUMNS[:3]))
        kind, cell = kind.strip().lower(), row.data["value"]
        if kind not in (*COUNTERS, "flag"):
            return formats.from_cells(key, name, kind, self._json(row, "" if cell is None else cell))
        try:
            value = COLUMN_TYPES[kind].read(cell, self._notation)
        except Ambiguous as error:
            raise InvalidValue(f"The value {cell!r} is {error}.", hint="") from None
        except ValueError:
            value = None  # refused with what the type needs
        return formats.from_cells(key, name, kind, value)

    def _json(self, row: Row, cell: Any) -> Any:
        """A cell in the JSON form, with a warning if it is a number that will not read back as it was typed."""
        if not isinstance(cell, str):
            return cell
        value = formats.from_cell(str(cell), self._options.row_max)
        if type(value) in (int, float) and (stored := jsonform.dumps(value)) != cell.strip():
            advice = "make it a JSON string" if self._options.key_column is None else "pass --type COLUMN=text"
            self.summary.warn(
                "retyped",
                f"{self.table.unit} {row.number:,}: {cell:.40} is stored as the number {stored:.40}. To keep it as "
                f"typed, {advice}.",
            )
        return value

    def _at(self, row: Row, read: Callable[[Row], T]) -> T:
        """Return `read(row)`.  Raises the row's own error or that of `read`, with the place of the row."""
        try:
            if row.error:
                large = row.error.startswith(TOO_LARGE)
                raise InvalidValue(row.error, hint="If it is meant to be so large, raise --line-bytes-max." * large)
            return read(row)
        except CrdtsyncError as error:
            place = f"{self._name}, {self.table.unit} {row.number}"
            raise type(error)(f"{place}: {error.message}", hint=error.hint) from None
        except ValueError as error:
            raise InvalidValue(f"{self._name}, {self.table.unit} {row.number}: A cell is {error}.", hint="") from None

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except MissingColumn as error:
            found = ", ".join(filter(None, error.found))[:500]
            raise InvalidValue(
                f"{self._name}: The file has no column {', '.join(error.missing)}; it has {found}.",
                hint=WIDE_HINT if self._options.key_column is None else "Pass one of them as --key-column.",
            ) from None
        except UnreadableFile as error:
            raise InvalidValue(f"{self._name}: {error.message}", hint=error.hint) from None
        except sqlite3.OperationalError as error:
            raise EnvironmentFault(
                f"Cannot write a temporary file: {error}.", hint="Free space, or set TMPDIR."
            ) from None


class WideSource(Source):
    """A table with one row for each key, whose other columns become the fields of the key's map."""

    def __init__(self, file: BinaryIO, name: str, options: Options) -> None:
        super().__init__(file, name, options)
        self._key, self._keys = options.key_column or "", KeyIndex()
        self._unique, self._clear = True, range(0)  # `_clear`: rows that `check` found to have a key of their own
        self._similar = {folded(name): name for name in options.types} if self.table.format == "ndjson" else {}
        self._counters = any(kind in COUNTERS for kind in options.types.values())
        if missing := [name for name in options.types if name not in (self.table.columns or options.types)]:
            self.close()
            found = ", ".join(self.table.columns or ())[:500]
            raise InvalidValue(f"{name}: The file has no column {missing[0]}; it has {found}.", hint="Correct --type.")

    def check(self, after: Mark | None = None) -> None:
        """Read every row, so that a table with a mistake is not half imported.  A pipe can be read only once."""
        duplicates = self._options.duplicates
        if not self._seekable or (after and duplicates == "merge"):
            super().check(after)
            return
        last = 0
        converts = self._options.types or self._options.as_json or self.table.format == "ndjson"
        reading = Reading(on_partial=(lambda row: None) if self._options.hold_back else None)
        with self._reporting():
            if after and self.table.resumable:  # another file is reported as such, whatever its rows are
                next(self.table.rows(Reading(after)), None)
            for row in self.table.rows(reading):
                if duplicates == "last":
                    self._keys.take(self._at(row, self._key_of), row.number)
                self._at(row, self._objects if converts else lambda row: self._repeats(row, self._key_of(row)))
                last = row.number
        self.summary = Summary()
        if self._unique and duplicates != "last":
            self._clear = range(last + 1)

    def close(self) -> None:
        self._keys.close()

    def _objects(self, row: Row) -> list[Object]:
        key = self._key_of(row)
        reason = self._repeats(row, key)
        found = [] if reason else list(self._fields(row, self._options.key_prefix + key))
        if not found:
            self.summary.skip(reason or "nothing but a key", row.number)
        elif not key.isascii() and ("\xa0" in key or not unicodedata.is_normalized("NFC", key)):
            self.summary.warn(
                "accents",
                f"{self.table.unit} {row.number:,}: the key {key!a} has a no-break space, or accents as separate "
                "characters, so it differs from the same key typed on a keyboard.",
            )
        return found

    def _key_of(self, row: Row) -> str:
        cell = row.data.get(self._key)
        if (key := "" if cell is None else text_of(cell)) or self._options.skip_keyless:
            return key
        advice = self.table.key_advice and f"{self.table.key_advice} Pass that as --key-column."
        hint = f"{advice} To leave out such rows, pass --skip-keyless."
        raise InvalidValue(f"The row has no key in column {self._key}.", hint=hint.lstrip())

    def _repeats(self, row: Row, key: str) -> str:
        """Why the row is skipped because of its key, if it is."""
        policy = self._options.duplicates
        if not key:
            return "no key"
        if policy == "merge" or row.number in self._clear:
            return ""
        holder, same = self._keys.claim(key, row.number, repr(row.data))
        if holder == row.number:
            return ""
        self._unique = False
        if policy != "error":
            return f"{'an earlier' if policy == 'first' else 'a later'} row has its key"
        if same and not self._counters:
            return "a copy of an earlier row"
        raise InvalidValue(
            f"The key {key!r:.80} is also on {self.table.unit} {holder}.",
            hint="Remove one row, or pass --duplicates first, last or merge.",
        )

    def _fields(self, row: Row, key: str) -> Iterator[Object]:
        types, from_json = self._options.types, self.table.format == "ndjson"
        for column, cell in row.data.items():
            if cell is None or column == self._key:
                continue
            name = self._similar.get(folded(column), column) if self._similar else column
            if types.get(name) in NUMERIC and cell == self.table.not_a_number:
                continue
            stored = COLUMN_TYPES[types[name]].stored if name in types else "lwwregister"
            yield Object(key, (name,), stored, self._value(row, name, jsonform.decode(cell) if from_json else cell))

    def _value(self, row: Row, column: str, cell: Any) -> Any:
        kind, textual = self._options.types.get(column), self.table.format in ("csv", "xlsx")
        if kind is None and textual and isinstance(cell, list):  # the variants or images of a product
            return [{name: self._value(row, name, inner) for name, inner in item.items()} for item in cell]
        if kind is None and textual:
            return self._json(row, cell) if self._options.as_json else str(cell)
        try:
            return cell if kind is None else COLUMN_TYPES[kind].read(cell, self._notation)
        except ValueError as error:
            raise InvalidValue(f"The value {cell!r:.80} in column {column} is {error}.", hint="") from None


@contextmanager
def open_source(file: BinaryIO, name: str, options: Options) -> Iterator[Source]:
    """The objects in a file or a pipe.  Raises InvalidValue or ExtraMissing."""
    with closing((Source if options.key_column is None else WideSource)(file, name, options)) as source:
        yield source
