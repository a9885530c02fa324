"""Excel workbooks.  A sheet reads like the CSV that it would be saved as, but with all digits and with ISO dates."""

from __future__ import annotations

import re
import warnings
import zipfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import date, datetime, time
from decimal import Decimal
from itertools import islice
from typing import Any, BinaryIO

import openpyxl
from openpyxl.cell import WriteOnlyCell
from openpyxl.cell.read_only import EMPTY_CELL

from crdtsync.files.escaping import escape, unescape
from crdtsync.files.grid import HEADER_WITHIN, NO_HEADER, Grid, Record, find_header
from crdtsync.files.notation import Number
from crdtsync.files.table import CELLS_FREE, EVERYTHING, Layout, Reading, Row, Table, UnreadableFile, folded, too_large

ROWS_MAX, CELL_MAX = 1_048_576, 32_767  # Excel's limits
LOADED_MAX = 128 << 20  # unpacked bytes of the parts that openpyxl holds in memory, such as the shared strings
ROW_XML_MAX = 8 << 20
RATIO_MAX = 100  # of unpacked to packed size, except in parts of ROW_XML_MAX in all; real sheets have about 10
UNCALCULATED = re.compile(rb'<c r="(\w+)"(?![^<>]*t="str")[^<>]*><f[^<>]*>[^<]*</f>(?:<v ?/>|<v></v>)?</c>')
NOT_XML = re.compile(r"[\x00-\x08\x0b-\x1f\ufffe\uffff]|_(?=x[0-9A-Fa-f]{4})")
CODED = re.compile(r"_x(?![dD][89a-fA-F])([0-9A-Fa-f]{4})_")


class XlsxTable(Table):
    """The sheet that the layout names, or else the one that has the required columns."""

    format, decimal_point = "xlsx", False  # numeric cells are exact, but text may be in any locale

    def __init__(self, file: BinaryIO, layout: Layout) -> None:
        self._layout = layout
        with _reading(), warnings.catch_warnings(action="ignore"):  # about styles and extensions, which are not read
            _check_sizes(file)
            self._book = openpyxl.load_workbook(file, read_only=True, data_only=True, keep_links=False)
            declared = {sheet: sheet.max_row or 0 for sheet in self._book.worksheets}
            self._sheet, header = self._choose()
            self.total = max(0, declared[self._sheet] - header.last)
        self._grid = None if header is NO_HEADER else Grid(header, layout)
        self.columns = self._grid.columns if self._grid else None

    def _choose(self) -> tuple[Any, Record]:
        wanted, option, sheets = self._layout.sheet, self._layout.option("sheet"), self._book.worksheets
        chosen = [s for s in sheets if (folded(s.title) == folded(wanted) if wanted else s.sheet_state == "visible")]
        if not chosen:
            raise UnreadableFile(f"The workbook has no sheet {wanted!r}. Set {option} to one of {_titles(sheets)}.")
        uncalculated = {sheet: _scan(sheet) for sheet in chosen}
        found = [(sheet, find_header(islice(self._records(sheet), HEADER_WITHIN), self._layout)[1]) for sheet in chosen]
        required = set(map(folded, self._layout.required))
        fitting = [each for each in found if each[1].cells and required <= set(map(folded, each[1].cells))]
        if len(fitting) > 1:
            raise UnreadableFile(f"Several sheets hold such a table. Set {option} to one of {_titles(dict(fitting))}.")
        sheet, header = (fitting or found)[0]
        if cell := uncalculated[sheet]:  # it would read as empty
            raise UnreadableFile(f"The formula in cell {cell} has no stored result. Open the workbook and save it.")
        return sheet, header

    def rows(self, reading: Reading = EVERYTHING) -> Iterator[Row]:
        if self._grid is not None:
            yield from self._grid.rows(self._records(self._sheet), reading)

    def _records(self, sheet: Any) -> Iterator[Record]:
        sheet.reset_dimensions()  # some programs declare A1:A1, and openpyxl would stop there
        with _reading():
            rows, padding = sheet.iter_rows(), 0
            for number in range(1, ROWS_MAX + 2):
                with warnings.catch_warnings(action="ignore"):
                    row = next(rows, None)
                if row is None:
                    return
                stored = [cell for cell in row if cell is not EMPTY_CELL]  # openpyxl fills in the cells before the last
                if (padding := padding + len(row) - len(stored)) > CELLS_FREE:
                    raise UnreadableFile("The sheet is mostly empty cells. Delete its unused columns.")
                width = max((cell.column for cell in stored if cell.value is not None), default=1)
                cells = [_text(cell) for cell in row[:width]]
                size = sum(map(len, cells))
                errors = [cell.coordinate for cell in stored if cell.data_type == "e"]
                error = f"Cell {errors[0]} holds an error in place of a value. Correct its formula." if errors else ""
                error = too_large(self._layout.row_max) if size > self._layout.row_max else error
                yield Record(number, number, [] if error else cells, error, "", size)
        raise UnreadableFile(f"The sheet has more than {ROWS_MAX:,} rows, which no spreadsheet writes.")

    def notes(self) -> list[str]:
        others = len(self._book.worksheets) > 1 and not self._layout.sheet
        return [f"Read the sheet {self._sheet.title!r}."] * others + (self._grid.notes() if self._grid else [])


def _titles(sheets: Iterable[Any]) -> str:
    return ", ".join(repr(sheet.title) for sheet in islice(sheets, 20))


def _text(cell: Any) -> str:
    value = cell.value
    if value is None or isinstance(value, str):
        return CODED.sub(lambda code: chr(int(code[1], 16)), value) if value else ""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return _number(value, cell.number_format or "")
    if isinstance(value, datetime) and value.time() == time() and "h" not in cell.number_format.lower():
        value = value.date()
    return value.isoformat() if isinstance(value, date | time) else str(value)


def _number(value: float, style: str) -> Number:
    """The 15 digits that a spreadsheet shows, with the zeros that formats such as 0.00 and 00000 add."""
    whole, _, fraction = f"{Decimal(value if isinstance(value, int) else f'{value:.15g}'):f}".partition(".")
    if re.fullmatch("0+", style):
        whole = whole.zfill(len(style))
    elif (zeros := re.search(r"0\.(0+)", style)) and not re.search(r"%|E[+-]", style):
        fraction = fraction.ljust(len(zeros[1]), "0")
    return Number(f"{whole}.{fraction}" if fraction else whole)


def _check_sizes(file: BinaryIO) -> None:
    """Refuse what would fill the memory.  A part never unpacks to more than its declared size."""
    with zipfile.ZipFile(file) as archive:
        if "[Content_Types].xml" not in archive.namelist() or "xl/workbook.bin" in archive.namelist():
            raise UnreadableFile("The file is a ZIP archive or a spreadsheet, but not xlsx. Save it as xlsx or CSV.")
        parts = [part for part in archive.infolist() if not part.filename.startswith(("xl/media/", "xl/pivotCache/"))]
        loaded = sum(part.file_size for part in parts if not part.filename.startswith("xl/worksheets/"))
        excess = [part.file_size for part in parts if part.file_size > RATIO_MAX * part.compress_size]
        if loaded > LOADED_MAX or sum(excess) > ROW_XML_MAX:
            raise UnreadableFile("The workbook unpacks to more than can be read safely. Save the table as CSV.")


def _scan(sheet: Any) -> str:
    """Refuse a row that would fill the memory, and return the first cell whose formula has no stored result."""
    cell, rest = "", b""
    with sheet._get_source() as source:
        while chunk := source.read(1 << 20):
            rest += chunk
            if not cell and (found := UNCALCULATED.search(rest)):
                cell = found[1].decode()
            rest = rest.rpartition(b"row>")[2]
            if len(rest) > ROW_XML_MAX:
                raise UnreadableFile("The workbook has a row that is too large. Save the table as CSV.")
    return cell


@contextmanager
def _reading() -> Iterator[None]:
    try:
        yield
    except UnreadableFile:
        raise
    except (zipfile.BadZipFile, zlib.error, EOFError, OSError, SyntaxError, ValueError, TypeError, LookupError,
            ArithmeticError, AttributeError, RuntimeError) as error:  # fmt: skip
        if getattr(error, "errno", None) not in (None, 22):  # the disk failed, not the file; 22: a bad offset
            raise
        raise UnreadableFile("The workbook is incomplete or damaged. Copy it again, or save it as CSV.") from None


def write_xlsx(file: BinaryIO, rows: Iterable[Sequence[Any]], verbatim: bool) -> None:
    """Write one sheet of text, numbers, booleans and dates.  Raises ValueError for what a sheet cannot hold."""
    book = openpyxl.Workbook(write_only=True)
    sheet = book.create_sheet("Sheet1")
    try:
        for number, row in enumerate(rows, 1):
            if number > ROWS_MAX:
                raise ValueError(f"A sheet holds at most {ROWS_MAX:,} rows.")
            sheet.append([_cell(sheet, value, verbatim, number) for value in row])
    finally:
        book.save(file)  # also removes openpyxl's temporary file


def _cell(sheet: Any, value: Any, verbatim: bool, number: int) -> Any:
    if isinstance(value, str):
        text = value if verbatim or unescape(value) == value else escape(value)
        text = NOT_XML.sub(lambda found: f"_x{ord(found[0]):04X}_", text)
        if len(text) > CELL_MAX:
            raise ValueError(f"Row {number:,} has a cell of more than {CELL_MAX:,} characters, which no sheet holds.")
        cell = WriteOnlyCell(sheet, text)
        cell.data_type, cell.number_format = "s", "@"  # never a formula, also after it is edited
        return cell
    cell = WriteOnlyCell(sheet, value)
    if isinstance(value, Decimal) and (places := len(f"{value:f}".partition(".")[2])):
        cell.number_format = "0." + "0" * places
    return cell
