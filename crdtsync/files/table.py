"""What the readers of all formats share: rows, options and the matching of column names."""

from __future__ import annotations

import json
import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from crdtsync.errors import Misuse

ROW_MAX = 1 << 20  # bytes
COLUMNS_MAX = 16_384  # as in Excel
# A file may hold this much whatever its size, and beyond it only in proportion to its size.  Spreadsheets save up to
# 1,048,576 empty rows.
ROWS_FREE, CELLS_FREE, BYTES_FREE = 1_100_000, 100_000_000, 64 << 20
FENCE = "```"  # around a table that was copied from Markdown
TOO_LARGE = "The row is larger than"


class UnreadableFile(Misuse, ValueError):
    """A file is not a table that can be read.  The message leaves the name of the file to the caller."""

    changed = ""


class MissingColumn(UnreadableFile):
    """A table lacks a required column.  `found` is not in the message: without a header, it is personal data."""

    def __init__(self, missing: Sequence[str], found: Sequence[str]) -> None:
        super().__init__(f"The file has no column {missing[0]!r}. Add it, or a header row that names it.")
        self.missing, self.found = missing, found


@dataclass(frozen=True)
class Layout:
    """What the caller knows about a file, and how it wants it read."""

    columns: Sequence[str] = ()  # a column that differs from one of these only in case or spacing gets its name
    required: Sequence[str] = ()  # the key columns, or others without which a file with a header is refused
    format: str = ""  # "csv" or "ndjson", for text.  Empty, here and in the next two: detect it
    delimiter: str = ""
    sheet: str = ""
    encoding: str = ""  # empty: UTF-8
    loads: Callable[[str], Any] = json.loads  # parses a line of NDJSON, or raises ValueError
    option: Callable[[str], str] = "`{}`".format  # spells the name of an option for a message
    row_max: int = ROW_MAX  # bytes in a row of cells
    line_max: int = ROW_MAX  # bytes in a line of NDJSON
    verbatim: bool = False  # a program wrote the cells, so their spaces and apostrophes are data
    allow_nul: bool = False  # otherwise a NUL character is taken for damage
    shops: bool = True  # whether to join the rows of a shop's product export
    streaming: bool = False  # do not read the whole file on opening, to check it and count its rows
    growing: bool = False  # the file may end anywhere, even within its header


class Mark(NamedTuple):
    """Where a row of text ends, and how to recognize the file.  Offsets count unpacked bytes."""

    line: int
    end: int
    length: int = 0  # of the row
    crc: int = 0  # CRC-32 of the row
    start: int | None = 0  # `text.checksum` of the file up to `end`


class Row(NamedTuple):
    """One record of a file."""

    number: int  # of its first line, or of the row in a sheet or in Parquet; from 1
    data: dict[str, Any]  # with an error: what could be read
    error: str = ""  # never quotes the row, which may hold personal data
    size: int = 0  # roughly, in bytes
    mark: Mark | None = None  # in text only


class PartialRow(NamedTuple):
    """A row at the end of a file that was left out because it may be incomplete."""

    first: int  # line numbers
    last: int
    quoted: bool  # whether it continues past a line break, inside quotes


class Reading(NamedTuple):
    """The options of one pass over a table."""

    after: Mark | None = None  # start after this row of text
    on_skip: Callable[[str, int], None] = lambda reason, number: None  # gets the rows that are not records
    on_partial: Callable[[PartialRow], None] | None = None  # gets an unterminated last row, which is otherwise read


EVERYTHING = Reading()


class Table:
    """An open file.  A pipe allows one pass; any other file allows many, also at the same time."""

    format = ""  # "csv", "ndjson", "xlsx" or "parquet"
    unit = "row"  # what `Row.number` counts: "line" or "row"
    columns: list[str] | None = None  # None: the file has no header
    total = 0  # roughly how many rows it has; 0 if `Layout.streaming`
    resumable = False  # whether `Reading.after` applies
    plain = False  # whether the offsets in a `Mark` are those of the file on disk
    decimal_point = True  # whether the format settles that 1.234 is a fraction
    not_a_number = ""  # a word that the file's source writes in a numeric column in place of an empty cell
    key_advice = ""  # what to do about a row without a key

    def rows(self, reading: Reading = EVERYTHING) -> Iterator[Row]:
        """The rows in order.  Raises UnreadableFile."""
        raise NotImplementedError

    def check_encoding(self, after: Mark | None) -> None:
        """Raises UnreadableFile if a line after the mark cannot be decoded.  A pipe has no pass to spare for it."""

    def notes(self) -> list[str]:
        """What the reader has assumed or left out so far, as sentences."""
        return []

    def warnings(self) -> list[str]:
        """What looks like a mistake in the rows so far, as sentences that start with their place."""
        return []


def check_blank_run(first: int, last: int) -> None:
    """Raises UnreadableFile if so many lines without a record follow each other that no program wrote them."""
    if last - first >= ROWS_FREE:
        raise UnreadableFile(f"From line {first:,} on, more than {ROWS_FREE:,} lines hold no record. Remove them.")


def too_large(limit: int) -> str:
    return f"{TOO_LARGE} {limit:,} bytes. A quote may be open, or line breaks are missing."


def folded(name: str) -> str:
    """A column name without its case, spaces, dashes and underscores."""
    return re.sub(r"[\s_\-\ufeff\u200b]+", "", unicodedata.normalize("NFKC", name)).casefold()


def name_columns(header: Sequence[str], layout: Layout) -> list[str]:
    """The names in a header, spelled as the layout has them.  Raises UnreadableFile."""
    absent = {folded(name): name for name in layout.columns if name not in header}
    names = [name if name in layout.columns else absent.get(folded(name), name) for name in header]
    if repeated := [name for name, count in Counter(names).items() if name and count > 1]:
        raise UnreadableFile(
            f"The file has two columns named {repeated[0][:80]!r}. The first row must name each column once."
        )
    if missing := [name for name in layout.required if name not in names]:
        raise MissingColumn(missing, names)
    return names
