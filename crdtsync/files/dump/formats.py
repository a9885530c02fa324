"""Objects as lines: NDJSON for everything, CSV for what is flat.  docs/data-format.md has the rules."""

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
RECODE = "Save the file as UTF-8; iconv converts it, too."
LINE_BYTES_MAX = 2**28  # bytes of one object in a file, unless `--line-bytes-max` says otherwise: it is held in memory
CHECKED_BYTES = 2**26  # of what has been imported: read again by each run that goes on, which takes 0.1 s


class Line(NamedTuple):
    """An object and where in its file it stands."""

    object: Object
    number: int  # of its last line, from 1
    end: int  # bytes of the file up to its end
    length: int  # bytes of its lines
    crc: int  # CRC-32 of them
    start: int = 0  # `checksum` of the file up to its end


class Left(NamedTuple):
    """An object at the end of a file that may be half written, and was left out."""

    first: int  # its lines
    last: int
    quoted: bool  # a line has ended in it: it is a row of CSV in which a quote is open


# ---- NDJSON


def to_ndjson(one: Object) -> str:
    """One line."""
    plain = {"key": one.key, "path": list(one.path), "type": one.type, "value": jsonform.encode(one.value)}
    if not one.path:
        del plain["path"]
    if one.beside:
        plain["beside"] = one.beside
    return json.dumps(plain, ensure_ascii=False, allow_nan=False, separators=(",", ":")) + "\n"


def from_ndjson(text: str) -> Object:
    """The object of a line.  Raises InvalidValue."""
    plain = jsonform.parse(text) if text.lstrip().startswith("{") else {}
    if not {"key", "type", "value"} <= plain.keys():
        hint = "" if plain else "Of a JSON array, jq -c '.[]' makes such lines."
        raise InvalidValue('A line must be an object with "key", "type" and "value".', hint=hint)
    path = plain.get("path", [])
    if type(plain["key"]) is not str or type(path) is not list or not all(type(name) is str for name in path):
        raise InvalidValue('"key" must be text, and "path" a list of texts.', hint="")
    value, beside = jsonform.decode(plain["value"]), str(plain.get("beside") or "")
    return _checked(Object(plain["key"], tuple(path), plain["type"], value, beside))


# ---- CSV


def to_csv(one: Object) -> str:
    """Its lines: one for each element of a set, value of an MV-Register or entry of a dump.

    Raises InvalidValue for maps in maps and for a field of two types.
    """
    if len(one.path) > 1:
        raise InvalidValue(
            f"{one.key!r} holds a map in a map, which CSV has no place for.", hint="Export it as NDJSON."
        )
    if one.beside:
        raise InvalidValue(
            f"The field {one.path[0]!r} of {one.key!r} holds a {one.beside} and a {one.type}; CSV has a place for one.",
            hint="Export it as NDJSON, or delete the field and write it anew.",
        )
    out = io.StringIO()
    writer = csv.writer(out)  # lines end in CR LF, so that either is quoted in a cell
    for value in one.value if one.type in LISTS else [one.value]:
        writer.writerow([_field(one.key), _field(one.path[0]) if one.path else "", one.type, to_cell(value)])
    return out.getvalue()


def _field(name: str) -> str:
    """A name in a cell; the empty field name is written as "" in quotes, since an empty cell is no field."""
    return json.dumps(name, ensure_ascii=False) if name == "" or name.startswith('"') else name


def _name(cell: str) -> str:
    if not cell.startswith('"'):
        return cell
    name = jsonform.parse(cell)
    if type(name) is not str:
        raise InvalidValue(f"{cell[:80]} is no name.", hint="")
    return name


def to_cell(value: Any) -> str:
    """A value in a cell: text as it is unless it reads as JSON, everything else in the JSON form."""
    if type(value) is str and not _reads_as_json(value):
        return value
    return jsonform.dumps(value)


def from_cell(text: str) -> Any:
    """The value in a cell: JSON when it reads as that, else text.  Raises InvalidValue for JSON that is no value."""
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
    """The object of a row with the columns key, field, type and value.  Raises InvalidValue."""
    field = row.get("field") or ""
    value = from_cell(row["value"])
    kind = row["type"]
    if kind in LISTS:
        value = [value]
    elif kind == "flag" and value in ("TRUE", "FALSE"):  # as spreadsheets save it
        value = value == "TRUE"
    return _checked(Object(_name(row["key"]), (_name(field),) if field else (), kind, value))


class Wide(NamedTuple):
    """How a table with a row for each key becomes maps: each other column is a field that holds a register."""

    key_column: str
    prefix: str
    as_json: bool

    def objects(self, row: dict[str, str]) -> Iterator[Object]:
        """The registers of a row; an empty cell is none.  Raises InvalidValue."""
        if not row[self.key_column]:
            raise InvalidValue(f"The row has no key in column {self.key_column}.", hint="")
        key = self.prefix + row[self.key_column]
        for column, text in row.items():
            if column != self.key_column and text:
                yield Object(key, (column,), "lwwregister", from_cell(text) if self.as_json else text)


# ---- what both refuse

_KINDS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "flag": (lambda value: type(value) is bool, "true or false"),
    "gcounter": (lambda value: type(value) is int and value >= 0, "an integer from 0"),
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
            f"There is no type {one.type!r}.",
            hint=f"Types are {', '.join(TYPES)}; a map is its fields, each by its path.",
        )
    fits, what = _KINDS.get(one.type, (lambda value: True, ""))
    if not fits(one.value):
        raise InvalidValue(f"The value of a {one.type} must be {what}.", hint="")
    return one


# ---- files


def checksum(data: bytes, at: int, before: int = 0) -> int:
    """CRC-32 of the first CHECKED_BYTES of a file: `data` is what stands at byte `at`, `before` that of all before."""
    return zlib.crc32(data[: max(0, CHECKED_BYTES - at)], before)


class Source:
    """The lines of a file, counted: of each row, where it ends and what bytes it was."""

    def __init__(
        self, file: BinaryIO, name: str, number: int = 0, end: int = 0, line_bytes_max: int = LINE_BYTES_MAX,
        left: Callable[[Left], None] | None = None,
    ) -> None:  # fmt: skip
        """`number` lines, `end` bytes, have been read before; no object may have more than `line_bytes_max` bytes.

        With `left`, an object at the end that may be half written is left out, and `left` hears of it; without it the
        file is taken for whole.
        """
        self._file, self._name, self._line_bytes_max, self._left = file, name, line_bytes_max, left
        self.number, self.end, self.start = number, end, 0
        self._over = False
        self._dialect: dict[str, Any] = {}
        self._begin()

    def go_on(self, number: int, end: int, start: int) -> None:
        """The file has been read on, and `number` lines, `end` bytes with this checksum, are behind us now."""
        self.number, self.end, self.start, self._over = number, end, start, False
        self._begin()

    def _begin(self) -> None:
        """An object ends here, and another may begin."""
        self._first, self._length, self._crc, self._quoted = self.number + 1, 0, 0, False

    def texts(self, may_be_half: Callable[[bytes], bool]) -> Iterator[str]:
        """Its lines.  Raises InvalidValue for what is not UTF-8, or too long: a CSV row may have several of them.

        `may_be_half` is asked of a last line without a line break: whether more of it may follow.
        """
        while not self._over and (raw := self._file.readline(self._line_bytes_max - self._length + 1)):
            self.number += 1
            self.start = checksum(raw, self.end, self.start)
            self.end += len(raw)
            self._length += len(raw)
            if self._length > self._line_bytes_max:
                raise self.wrong(
                    InvalidValue(
                        f"An object of more than {self._line_bytes_max:,} bytes, line_bytes_max.",
                        hint="A quote may be open, or a line break missing; else allow more with --line-bytes-max.",
                    )
                )
            self._crc = zlib.crc32(raw, self._crc)
            self._over = not raw.endswith(b"\n")  # what is written from now on would begin within a line
            self._quoted |= not self._over
            if self._over and self._left is not None and may_be_half(raw):
                return
            try:
                yield raw.decode("utf-8-sig" if self.number == 1 else "utf-8")
            except UnicodeDecodeError as error:
                raise self.wrong(InvalidValue(f"Not UTF-8: byte {error.start} of the line.", hint=RECODE)) from None
        self._over = True

    def _tell_left(self) -> None:
        if self._length and self._left is not None:  # lines of an object that has not ended
            self._left(Left(self._first, self.number, self._quoted))

    def wrong(self, error: CrdtsyncError) -> CrdtsyncError:
        """The error with the place that it is about."""
        return type(error)(f"{self._name}, line {self.number}: {error.message}", hint=error.hint)

    def ndjson(self) -> Iterator[Line]:
        """The objects of an NDJSON file; empty lines are passed over.  Raises InvalidValue."""
        for text in self.texts(_is_no_object):
            if text.strip():
                yield from self._lines(lambda: [from_ndjson(text)])  # noqa: B023 - called at once
            else:
                self._begin()
        self._tell_left()

    def csv(self, head: list[str], wide: Wide | None) -> Iterator[Line]:
        """The objects of a CSV file behind its head.  Raises InvalidValue."""
        rows = self._rows(self.texts(lambda raw: True))
        while (cells := self._next(rows)) is not None:
            if any(cells[1:]) or "".join(cells).strip():  # a spreadsheet's empty row is one of separators
                yield from self._lines(lambda: _objects_of(head, cells, wide))
            self._begin()
        self._tell_left()

    def head(self) -> list[str]:
        """The first row of a CSV file: the names of its columns, or none while it may be half written.

        Raises InvalidValue.
        """
        texts = self.texts(lambda raw: True)
        first = next(texts, "")
        self._dialect = _dialect_of(first)
        head = self._next(self._rows(chain([first], texts))) or []
        if not head and self._over and self._left is not None:
            return []  # `csv` finds nothing more, and tells of what there is
        self._begin()
        if len(set(head)) < len(head) or not head:
            raise self.wrong(InvalidValue("The first row must name every column, each once.", hint=""))
        return head

    def _rows(self, texts: Iterable[str]) -> Iterator[list[str]]:
        csv.field_size_limit(self._line_bytes_max)
        return csv.reader(texts, strict=True, **self._dialect)

    def _next(self, rows: Iterator[list[str]]) -> list[str] | None:
        try:
            return next(rows, None)
        except csv.Error as error:
            if self._over and self._left is not None:  # a quote is open
                return None
            hint = "Lines must end in LF or CR LF, not in CR alone." if "new-line" in str(error) else ""
            raise self.wrong(InvalidValue(f"Not CSV: {error}.", hint=hint)) from None

    def _lines(self, read: Callable[[], Iterable[Object]]) -> Iterator[Line]:
        """The objects of one row, all read before the first is told."""
        try:
            found = list(read())
        except CrdtsyncError as error:
            raise self.wrong(error) from None
        length, crc = self._length, self._crc
        self._begin()
        for one in found:
            yield Line(one, self.number, self.end, length, crc, self.start)


def _is_no_object(raw: bytes) -> bool:
    """Whether an NDJSON line is not one yet: an object shows where it ends."""
    try:
        return bool(raw.strip()) and type(json.loads(raw)) is not dict
    except (ValueError, RecursionError):
        return True


def _dialect_of(first: str) -> dict[str, Any]:
    """What parts the cells, as the names in the first line show: commas, semicolons or tabs, or these and a space."""
    plain = re.sub('"[^"]*"', "", first)
    delimiter = next((mark for mark in ",;\t" if mark in plain), ",")
    return {"delimiter": delimiter, "skipinitialspace": plain.count(delimiter) == plain.count(f"{delimiter} ")}


def check_head(head: list[str], wide: Wide | None) -> None:
    """Refuse a CSV file without the columns that it needs.  Raises InvalidValue."""
    needed = [wide.key_column] if wide is not None else ["key", "type", "value"]
    missing = [column for column in needed if column not in head]
    if missing:
        raise InvalidValue(
            f"The CSV file has no column {', '.join(missing)}; it has {', '.join(head)}.",
            hint="--key-column NAME reads a table with a row for each key." if wide is None else "",
        )


def _objects_of(head: list[str], cells: list[str], wide: Wide | None) -> list[Object]:
    if len(cells) != len(head):
        raise InvalidValue(f"The row has {len(cells)} cells; the first row has {len(head)}.", hint="")
    row = dict(zip(head, cells, strict=True))
    return [from_row(row)] if wide is None else list(wide.objects(row))
