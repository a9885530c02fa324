"""CSV.  Finds the delimiter, and splits rows into cells in bounded memory."""

from __future__ import annotations

import csv
import re
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

from crdtsync.files.grid import HEADER_WITHIN, NO_HEADER, Grid, Record, find_header
from crdtsync.files.table import (
    COLUMNS_MAX,
    EVERYTHING,
    ROW_MAX,
    Layout,
    Mark,
    MissingColumn,
    PartialRow,
    Reading,
    Row,
    Table,
    UnreadableFile,
    too_large,
)
from crdtsync.files.text import Line, Text, mark_of, printable

DELIMITERS = ",;\t|"
BAD_QUOTE = 'Invalid CSV: a quote is not closed, or text follows it. Write a quote inside a quoted cell as "".'
TOO_WIDE = f"The row has more than {COLUMNS_MAX:,} cells. Line breaks may be missing."


class CsvTable(Table):
    """A CSV file."""

    format, unit, resumable = "csv", "line", True

    def __init__(self, text: Text, layout: Layout) -> None:
        csv.field_size_limit(max(csv.field_size_limit(), layout.row_max))
        self._text, self._layout, self._spaced = text, layout, True
        declared = re.match(r'"?sep=(.)"?\s', text.start)  # Excel's hint
        delimiters = layout.delimiter or (declared[1] if declared else DELIMITERS)
        head = list(_head(text.lines(layout.row_max)))
        if head and len(head[0].raw) > ROW_MAX:
            raise UnreadableFile(f"Line 1: {too_large(ROW_MAX)}")
        found = [(*find_header(self._records(head, mark), layout), mark) for mark in delimiters]
        _, header, self._delimiter = max(found, key=lambda each: each[0])
        if layout.verbatim:  # a space after a delimiter is data, unless the header has them too
            bare = re.sub('"[^"]*"', "", "".join(line.text for line in head[header.first - 1 : header.last]))
            self._spaced = bare.count(self._delimiter) == bare.count(f"{self._delimiter} ")
        self._grid = self._grid_below(header, head) if head else None
        self.columns = self._grid.columns if self._grid else None
        self.total = max(0, text.line_count - header.last)
        self.decimal_point, self.plain = self._delimiter == ",", text.plain

    def _grid_below(self, header: Record, head: list[Line]) -> Grid | None:
        """None if there is no header yet."""
        if self._layout.growing and header.unfinished:
            return None
        records = list(self._records(head, self._delimiter))
        try:
            if header is not NO_HEADER:
                return Grid(header, self._layout, self._delimiter)
        except MissingColumn:
            if not records[0].error:
                raise
        if self._layout.growing and records[0].unfinished:
            return None
        for record in records:
            if record.error:
                raise UnreadableFile(f"Line {record.first}: {record.error}")
        return None

    def rows(self, reading: Reading = EVERYTHING) -> Iterator[Row]:
        records = self._finished(reading)
        if self._grid is None:
            deque(records, 0)
        else:
            yield from self._grid.rows(records, reading)

    def _finished(self, reading: Reading) -> Iterator[Record]:
        for record in self._records(self._text.lines(self._layout.row_max, reading.after), self._delimiter):
            if record.unfinished and reading.on_partial is not None:
                quoted = record.last > record.first or record.text.endswith("\n")
                reading.on_partial(PartialRow(record.first, record.last, quoted))
                return
            yield record

    def _records(self, source: Iterable[Line], delimiter: str) -> Iterator[Record]:
        """After a quoting error it resumes at the row's second line, so that an open quote costs only one row."""
        lines = _Lines(iter(source), delimiter, self._layout.row_max)
        reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=self._spaced, strict=True)
        only_cr = False  # whether the row before ended in CR alone; otherwise a last CR is half of CR LF
        while True:
            taken = lines.start_row()
            try:
                cells, error = next(reader), ""
            except StopIteration:
                return
            except csv.Error:
                cells, error = [], lines.refusal or BAD_QUOTE
            first, last = taken[0], taken[-1]
            ends_cr = last.text.endswith("\r")
            ended = last.text.endswith("\n") or (ends_cr and (only_cr or lines.has_more()))
            unfinished, only_cr = not lines.refusal and (lines.exhausted or not ended), ends_cr
            if error:
                lines.again.extendleft(reversed(taken[1:]))
                del taken[1:]
            text = first.text if len(taken) == 1 else "".join(line.text for line in taken)
            error, mark = self._text.problem(text) or error, mark_of(taken)
            shown = printable(text) + "\n" * (unfinished and ended) if error else ""
            yield Record(first.number, last.number, cells, error, shown, mark.length, mark, unfinished)

    def check_encoding(self, after: Mark | None) -> None:
        self._text.survey(after)

    def notes(self) -> list[str]:
        return self._grid.notes() if self._grid else []

    def warnings(self) -> list[str]:
        return self._grid.warnings() if self._grid else []


def _head(lines: Iterator[Line]) -> Iterator[Line]:
    """The lines among which the header is."""
    for line in islice(lines, HEADER_WITHIN):
        if line.number > 1 and line.end > ROW_MAX:
            return
        yield line


class _Lines:
    """Feeds `csv.reader`, keeps the lines of the current row, and refuses a row that is too large or too wide."""

    def __init__(self, lines: Iterator[Line], delimiter: str, limit: int) -> None:
        self._lines, self._delimiter, self._limit = lines, delimiter, limit
        mark = re.escape(delimiter)
        self._too_wide = re.compile(rf'(?:(?: *+"(?:[^"]++|"")*+"?+)?+[^{mark}]*+{mark}){{{COLUMNS_MAX}}}')
        self.again: deque[Line] = deque()
        self.start_row()

    def start_row(self) -> list[Line]:
        self._taken: list[Line] = []
        self._length, self._check_at, self.refusal, self.exhausted = 0, COLUMNS_MAX, "", False
        return self._taken

    def has_more(self) -> bool:
        if not self.again:
            self.again.extend(islice(self._lines, 1))
        return bool(self.again)

    def __iter__(self) -> _Lines:
        return self

    def __next__(self) -> str:
        line = self.again.popleft() if self.again else next(self._lines, None)
        if line is None:
            self.exhausted = True
            raise StopIteration
        self._taken.append(line)
        self._length += len(line.raw)
        if self._length > self._limit:
            self.refusal = too_large(self._limit)
        elif len(self._taken) > ROW_MAX:  # each costs far more memory than its bytes
            self.refusal = BAD_QUOTE
        elif self._length > self._check_at:
            self._check_at = 2 * self._length
            self.refusal = TOO_WIDE if self._too_wide.match("".join(each.text for each in self._taken)) else ""
        if self.refusal:
            raise csv.Error
        return line.text
