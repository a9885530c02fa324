"""What CSV and spreadsheets share: finding the header, naming cells, and leaving out rows that are not records."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from crdtsync.files.escaping import unescape
from crdtsync.files.table import FENCE, Layout, Mark, Reading, Row, check_blank_run, folded, name_columns

HEADER_WITHIN = 30  # rows
TOTALS = "a totals row"
TOTALS_LABEL = re.compile(r"(Grand |GRAND )?(Totals?|TOTALS?):?|Grand total|Sum|SUM|Summe|Gesamt|Totale|Totaal")
WARNINGS_MAX = 5
LINE_BREAK = re.compile(r"\r\n?|\n")
FIGURE = re.compile(r"[\W\d]+")


class Record(NamedTuple):
    """A row before its cells have names."""

    first: int  # line or row numbers
    last: int
    cells: Sequence[str]
    error: str = ""
    text: str = ""  # with an error: the start of the row
    size: int = 0
    mark: Mark | None = None
    unfinished: bool = False  # it ends the file, without a line break or inside quotes


NO_HEADER = Record(0, 0, [])


def find_header(records: Iterable[Record], layout: Layout) -> tuple[tuple[int, ...], Record]:
    """(score, header): the widest row with the most expected names, or else the first with several cells."""
    expected = {folded(name) for name in layout.columns}
    best: tuple[tuple[int, ...], Record] = ((), NO_HEADER)
    for record in records:
        names = {folded(cell[:1000]) for cell in record.cells} - {""}
        matches = len(names & expected)
        score = (matches, len(names) if matches and not layout.verbatim else len(names) > 1, -record.first, len(names))
        if names and not record.error and score > best[0]:
            best = score, record
    return best


class Grid:
    """The rows below a header.  Cells are text without surrounding spaces, or None if empty."""

    def __init__(self, header: Record, layout: Layout, delimiter: str = "") -> None:
        self._header, self._layout, self._delimiter = header, layout, delimiter
        self._titles = [unescape(cell) for cell in header.cells]
        names = name_columns(self._titles, layout)
        self._named = [(index, name) for index, name in enumerate(names) if name]
        if "" in layout.required:  # the index that pandas writes
            self._named.insert(0, (names.index(""), ""))
        self._width = max((index + 1 for index, _ in self._named), default=0)
        self._unnamed = sorted(set(range(self._width)) - {index for index, _ in self._named})
        self._dropped: set[int] = set()
        self._stray_quotes: dict[int, int] = {}  # the first and last line of rows that seem to hold others
        self.columns = [name for _, name in self._named]

    def rows(self, records: Iterable[Record], reading: Reading) -> Iterator[Row]:
        totals = None  # held back until it is known to be the last row
        skipped_from = 0
        for record in records:
            skipped_from = skipped_from or record.first
            check_blank_run(skipped_from, record.first)
            if record.last <= self._header.last:
                if record.last < self._header.first:
                    reading.on_skip("above the header", record.first)
            elif not record.error and not "".join(record.cells).strip():
                reading.on_skip("blank", record.first)
            elif record.cells == [FENCE]:
                reading.on_skip("a code fence", record.first)
            elif not record.error and self._repeats_header(record.cells):
                reading.on_skip("the header again", record.first)
            else:
                if totals is not None:
                    yield totals
                row, totals, skipped_from = self._row(record), None, 0
                if self._is_totals(row):
                    totals = row
                else:
                    yield row
        if totals is not None:
            reading.on_skip(TOTALS, totals.number)

    def _repeats_header(self, cells: Sequence[str]) -> bool:
        titles = self._titles  # joined files have a byte order mark before each header
        return titles[0] in cells[0] and [cell.strip('\ufeff" ') for cell in cells] == titles

    def _is_totals(self, row: Row) -> bool:
        """Whether it has such a label, no other key, and otherwise only figures and at least one gap."""
        if row.error or self._layout.verbatim or None not in row.data.values():
            return False
        label, *others = [cell for cell in row.data.values() if cell] or [""]
        if not (TOTALS_LABEL.fullmatch(label) and others and all(map(FIGURE.fullmatch, others))):
            return False
        return all(row.data[name] in (label, None) for name in self._layout.required)

    def _row(self, record: Record) -> Row:
        cells, error, width = record.cells, record.error, self._width
        if not self._delimiter:  # a sheet does not store empty cells
            cells = [*cells, *[""] * (width - len(cells))]
        if not error and (len(cells) < width or "".join(cells[width:]).strip()):
            extent = f", and ends on line {record.last}" if record.last > record.first else ""
            error = f"The row has {len(cells)} cell{'s' * (len(cells) != 1)}{extent}; the first row has {width}."
            if len(cells) > width:
                error += f" Quote cells that contain {self._delimiter!r}, or" if self._delimiter else " Remove them, or"
                error += " name every column."
        if error:
            text = record.text or (self._delimiter or ",").join(cells)[:2000]
            return Row(record.first, {"text": text}, error, 0, record.mark)
        if record.last > record.first and len(self._stray_quotes) <= WARNINGS_MAX and self._holds_rows(cells):
            self._stray_quotes[record.first] = record.last
        if self._unnamed:
            self._dropped.update(index for index in self._unnamed if cells[index].strip())
        if self._layout.verbatim:
            data = {name: cells[index] or None for index, name in self._named}
        else:
            data = {name: unescape(cells[index]) or None for index, name in self._named}
        return Row(record.first, data, "", record.size, record.mark)

    def _holds_rows(self, cells: Sequence[str]) -> bool:
        """Whether a quoted cell has the rest of its own row, perhaps whole rows, and the start of another row.

        A stray quote at the start of a cell, and an inch mark at the end of one further down, make valid CSV.
        """
        delimiters = len(cells) - 1
        for index, cell in enumerate(cells):
            first, *others = LINE_BREAK.split(cell)
            if not others or first.count(self._delimiter) < delimiters - index:
                continue
            *middle, last = [line.count(self._delimiter) for line in others if line.strip()] or [-1]
            if last >= index and 2 * sum(count >= delimiters for count in middle) >= len(middle):
                return True
        return False

    def warnings(self) -> list[str]:
        found = [
            f"line {first:,}: a quoted cell runs to line {last:,}, and its lines look like rows. They were read as "
            'part of this row. If the quote is stray, remove it, or quote the cell and write the quote as "".'
            for first, last in sorted(self._stray_quotes.items())
        ]
        if len(found) > WARNINGS_MAX:
            found[-1] = f"line {max(self._stray_quotes):,}: so does another. Further ones are not shown."
        return found

    def notes(self) -> list[str]:
        return [f"Column {index + 1} has no name and was left out." for index in sorted(self._dropped)[:10]]
