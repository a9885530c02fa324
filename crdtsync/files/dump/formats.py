"""The NDJSON and CSV encodings of objects, as specified in docs/reference/data-format.md."""

from __future__ import annotations

import csv
import io
import json
import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from itertools import chain
from typing import Any, BinaryIO, NamedTuple

from crdtsync.client.objects import DEADLINE, SETS, Object, has_dump
from crdtsync.datatypes.registry import BY_NAME
from crdtsync.errors import CrdtsyncError, InvalidValue
from crdtsync.rows import jsonform

TYPES = tuple(sorted({*BY_NAME, DEADLINE} - {"map"}))
LISTS = (*SETS, "mvregister", *filter(has_dump, TYPES))  # their value is a list, and CSV has a row for each item
COLUMNS = ("key", "field", "type", "value")
ENCODING_HINT = "Save the file as UTF-8, or convert it with iconv."
LINE_BYTES_MAX = 2**28  # default of `--line-bytes-max`; each object is held in memory
CHECKED_BYTES = 2**26  # length of the checksummed prefix; every resumed run rereads it, in about 0.1 s


class Line(NamedTuple):
    """An object and its location in the file."""

    object: Object
    number: int  # 1-based number of its last line
    end: int  # file offset of its end
    length: int  # size of its lines in bytes
    crc: int  # CRC-32 of its lines
    start: int = 0  # `checksum` of the file up to its end


class PartialRow(NamedTuple):
    """A row at the end of a file that was skipped because it may be incomplete."""

    first: int  # first and last line number
    last: int
    quoted: bool  # whether it is a multi-line CSV row with an unclosed quote


# ---- NDJSON


def to_ndjson(one: Object) -> str:
    """Encode an object as one line."""
    plain = {"key": one.key, "path": list(one.path), "type": one.type, "value": jsonform.encode(one.value)}
    if not one.path:
        del plain["path"]
    if one.beside:
        plain["beside"] = one.beside
    return json.dumps(plain, ensure_ascii=False, allow_nan=False, separators=(",", ":")) + "\n"


def from_ndjson(text: str) -> Object:
    """Decode one line. Raises InvalidValue."""
    plain = jsonform.parse(text) if text.lstrip().startswith("{") else {}
    if not {"key", "type", "value"} <= plain.keys():
        hint = "" if plain else "To convert a JSON array to such lines, use jq -c '.[]'."
        raise InvalidValue('A line must be an object with "key", "type" and "value".', hint=hint)
    path = plain.get("path", [])
    if type(plain["key"]) is not str or type(path) is not list or not all(type(name) is str for name in path):
        raise InvalidValue('"key" must be a string, and "path" a list of strings.', hint="")
    value, beside = jsonform.decode(plain["value"]), str(plain.get("beside") or "")
    return _checked(Object(plain["key"], tuple(path), plain["type"], value, beside))


# ---- CSV


def to_csv(one: Object) -> str:
    """Encode an object as CSV, with one row per set element, MV-Register value or dump entry.

    Raises InvalidValue for nested maps and for a field that holds two types.
    """
    if len(one.path) > 1:
        raise InvalidValue(f"{one.key!r} holds a nested map, which CSV cannot represent.", hint="Export it as NDJSON.")
    if one.beside:
        raise InvalidValue(
            f"The field {one.path[0]!r} of {one.key!r} holds a {one.beside} and a {one.type}; CSV allows only one.",
            hint="Export it as NDJSON, or delete the field and write it again.",
        )
    out = io.StringIO()
    writer = csv.writer(out)  # with CR LF line endings, a cell that contains CR or LF gets quoted
    for value in one.value if one.type in LISTS else [one.value]:
        writer.writerow([_field(one.key), _field(one.path[0]) if one.path else "", one.type, to_cell(value)])
    return out.getvalue()


def _field(name: str) -> str:
    """Encode a key or field name. The empty name is written as "", because an empty cell means no field."""
    return json.dumps(name, ensure_ascii=False) if name == "" or name.startswith('"') else name


def _name(cell: str) -> str:
    if not cell.startswith('"'):
        return cell
    name = jsonform.parse(cell)
    if type(name) is not str:
        raise InvalidValue(f"{cell[:80]} is not a valid key or field name.", hint="")
    return name


def to_cell(value: Any) -> str:
    """Encode a value: a string unchanged unless it would parse as JSON, and anything else in the JSON form."""
    if type(value) is str and not _reads_as_json(value):
        return value
    return jsonform.dumps(value)


def from_cell(text: str) -> Any:
    """Decode a cell as JSON if it parses, otherwise as text. Raises InvalidValue for an invalid JSON form."""
    return jsonform.loads(text) if _reads_as_json(text) else text


def _reads_as_json(text: str) -> bool:
    if text[:1] not in '{["-0123456789tfn' or not text:
        return False
    try:
        json.loads(text)
    except (ValueError, RecursionError):
        return False
    return True


def from_row(row: dict[str, str]) -> Object:
    """Decode a row with the columns key, field, type and value. Raises InvalidValue."""
    field = row.get("field") or ""
    value = from_cell(row["value"])
    kind = row["type"]
    if kind in LISTS:
        value = [value]
    elif kind == "flag" and value in ("TRUE", "FALSE"):  # as spreadsheets save it
        value = value == "TRUE"
    return _checked(Object(_name(row["key"]), (_name(field),) if field else (), kind, value))


class Wide(NamedTuple):
    """Maps a table with one row per key to maps: every other column becomes a field that holds a register."""

    key_column: str
    prefix: str
    as_json: bool

    def objects(self, row: dict[str, str]) -> Iterator[Object]:
        """Yield a register for each non-empty cell of a row. Raises InvalidValue."""
        if not row[self.key_column]:
            raise InvalidValue(f"The row has no key in column {self.key_column}.", hint="")
        key = self.prefix + row[self.key_column]
        for column, text in row.items():
            if column != self.key_column and text:
                yield Object(key, (column,), "lwwregister", from_cell(text) if self.as_json else text)


# ---- validation for both formats

_KINDS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "flag": (lambda value: type(value) is bool, "true or false"),
    "gcounter": (lambda value: type(value) is int and value >= 0, "a non-negative integer"),
    "pncounter": (lambda value: type(value) is int, "an integer"),
    **dict.fromkeys(LISTS, (lambda value: type(value) is list, "a list")),
    DEADLINE: (
        lambda value: type(value) is datetime and value.tzinfo is not None,
        'a datetime with an offset, such as {"$datetime": "2026-01-31T09:30:00Z"}',
    ),
}


def _checked(one: Object) -> Object:
    if one.type not in TYPES:
        raise InvalidValue(
            f"Unknown type {one.type!r}.",
            hint=f"Types are {', '.join(TYPES)}; write a map as its fields, each with its path.",
        )
    fits, what = _KINDS.get(one.type, (lambda value: True, ""))
    if not fits(one.value):
        raise InvalidValue(f"The value of a {one.type} must be {what}.", hint="")
    return one


# ---- files


def checksum(data: bytes, at: int, before: int = 0) -> int:
    """Update the CRC-32 of a file's first CHECKED_BYTES. `data` starts at offset `at`; `before` is the CRC so far."""
    return zlib.crc32(data[: max(0, CHECKED_BYTES - at)], before)


class Source:
    """A file reader that tracks the line number, end offset and checksum of each row."""

    def __init__(
        self, file: BinaryIO, name: str, number: int = 0, end: int = 0, line_bytes_max: int = LINE_BYTES_MAX,
        left: Callable[[PartialRow], None] | None = None,
    ) -> None:  # fmt: skip
        """`number` lines and `end` bytes have already been read. `line_bytes_max` limits the size of one object.

        With `left`, a last row that may be incomplete is skipped and passed to `left`. Without it, the file is assumed
        to be complete.
        """
        self._file, self._name, self._line_bytes_max, self._on_partial = file, name, line_bytes_max, left
        self.number, self.end, self.start = number, end, 0
        self._at_eof = False
        self._dialect: dict[str, Any] = {}
        self._begin()

    def resume_at(self, number: int, end: int, start: int) -> None:
        """Continue after the caller has advanced the file to line `number` and offset `end`, with checksum `start`."""
        self.number, self.end, self.start, self._at_eof = number, end, start, False
        self._begin()

    def _begin(self) -> None:
        """Mark the boundary between two objects."""
        self._first, self._length, self._crc, self._quoted = self.number + 1, 0, 0, False

    def texts(self, may_be_partial: Callable[[bytes], bool]) -> Iterator[str]:
        """Yield the decoded lines. Raises InvalidValue for invalid UTF-8 or an oversized (possibly multi-line) row.

        `may_be_partial` is called with a last line that has no line break, and returns whether it may be incomplete.
        """
        while not self._at_eof and (raw := self._file.readline(self._line_bytes_max - self._length + 1)):
            self.number += 1
            self.start = checksum(raw, self.end, self.start)
            self.end += len(raw)
            self._length += len(raw)
            if self._length > self._line_bytes_max:
                raise self.with_location(
                    InvalidValue(
                        f"An object is larger than {self._line_bytes_max:,} bytes (line_bytes_max).",
                        hint="Check for an unclosed quote or a missing line break, or raise --line-bytes-max.",
                    )
                )
            self._crc = zlib.crc32(raw, self._crc)
            self._at_eof = not raw.endswith(b"\n")  # data appended later would start in the middle of a line
            self._quoted |= not self._at_eof
            if self._at_eof and self._on_partial is not None and may_be_partial(raw):
                return
            try:
                yield raw.decode("utf-8-sig" if self.number == 1 else "utf-8")
            except UnicodeDecodeError as error:
                raise self.with_location(
                    InvalidValue(f"Not UTF-8: byte {error.start} of the line.", hint=ENCODING_HINT)
                ) from None
        self._at_eof = True

    def _report_partial(self) -> None:
        if self._length and self._on_partial is not None:  # an unfinished object has been read
            self._on_partial(PartialRow(self._first, self.number, self._quoted))

    def with_location(self, error: CrdtsyncError) -> CrdtsyncError:
        """Return a copy of the error, prefixed with the file name and line number."""
        return type(error)(f"{self._name}, line {self.number}: {error.message}", hint=error.hint)

    def ndjson(self) -> Iterator[Line]:
        """Yield the objects of an NDJSON file, skipping empty lines. Raises InvalidValue."""
        for text in self.texts(_is_incomplete):
            if text.strip():
                yield from self._lines(lambda: [from_ndjson(text)])  # noqa: B023 - called at once
            else:
                self._begin()
        self._report_partial()

    def csv(self, head: list[str], wide: Wide | None) -> Iterator[Line]:
        """Yield the objects of a CSV file after its header. Raises InvalidValue."""
        rows = self._rows(self.texts(lambda raw: True))
        while (cells := self._next(rows)) is not None:
            if any(cells[1:]) or "".join(cells).strip():  # spreadsheets write an empty row as separators only
                yield from self._lines(lambda: _objects_of(head, cells, wide))
            self._begin()
        self._report_partial()

    def head(self) -> list[str]:
        """Return the column names of a CSV file, or [] if the header may still be incomplete. Raises InvalidValue."""
        texts = self.texts(lambda raw: True)
        first = next(texts, "")
        self._dialect = _dialect_of(first)
        head = self._next(self._rows(chain([first], texts))) or []
        if not head and self._at_eof and self._on_partial is not None:
            return []  # `csv` will find no more lines and report the partial row
        self._begin()
        if len(set(head)) < len(head) or not head:
            raise self.with_location(InvalidValue("The first row must name every column, each once.", hint=""))
        return head

    def _rows(self, texts: Iterable[str]) -> Iterator[list[str]]:
        csv.field_size_limit(self._line_bytes_max)
        return csv.reader(texts, strict=True, **self._dialect)

    def _next(self, rows: Iterator[list[str]]) -> list[str] | None:
        try:
            return next(rows, None)
        except csv.Error as error:
            if self._at_eof and self._on_partial is not None:  # a quote is open
                return None
            hint = "Lines must end in LF or CR LF, not in CR alone." if "new-line" in str(error) else ""
            raise self.with_location(InvalidValue(f"Invalid CSV: {error}.", hint=hint)) from None

    def _lines(self, read: Callable[[], Iterable[Object]]) -> Iterator[Line]:
        """Yield the objects of one row, after all of them have been parsed."""
        try:
            found = list(read())
        except CrdtsyncError as error:
            raise self.with_location(error) from None
        length, crc = self._length, self._crc
        self._begin()
        for one in found:
            yield Line(one, self.number, self.end, length, crc, self.start)


def _is_incomplete(raw: bytes) -> bool:
    """Return whether an NDJSON line is incomplete. A complete JSON object needs no line break."""
    try:
        return bool(raw.strip()) and type(json.loads(raw)) is not dict
    except (ValueError, RecursionError):
        return True


def _dialect_of(first: str) -> dict[str, Any]:
    """Detect the delimiter from the header: a comma, semicolon or tab, optionally followed by a space."""
    plain = re.sub('"[^"]*"', "", first)
    delimiter = next((mark for mark in ",;\t" if mark in plain), ",")
    return {"delimiter": delimiter, "skipinitialspace": plain.count(delimiter) == plain.count(f"{delimiter} ")}


def check_head(head: list[str], wide: Wide | None) -> None:
    """Check that a CSV header has the required columns. Raises InvalidValue."""
    needed = [wide.key_column] if wide is not None else ["key", "type", "value"]
    missing = [column for column in needed if column not in head]
    if missing:
        raise InvalidValue(
            f"The CSV file has no column {', '.join(missing)}; it has {', '.join(head)}.",
            hint="To import a table with one row per key, pass --key-column NAME." if wide is None else "",
        )


def _objects_of(head: list[str], cells: list[str], wide: Wide | None) -> list[Object]:
    if len(cells) != len(head):
        raise InvalidValue(f"The row has {len(cells)} cells; the first row has {len(head)}.", hint="")
    row = dict(zip(head, cells, strict=True))
    return [from_row(row)] if wide is None else list(wide.objects(row))
