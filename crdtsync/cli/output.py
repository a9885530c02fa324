"""Command output: data goes to standard output as a table or JSON, and messages go to standard error."""

from __future__ import annotations

import csv
import json
import os
import re
import sys
from collections.abc import Iterable, Sequence
from typing import Any

import click

from crdtsync.daemon.escape import safe

FORMS = ("table", "json", "ndjson")
FORMULA = re.compile(r"(?!-\d+(\.\d+)?\Z)\s*[=+\-@]")


def as_json(value: Any) -> str:
    """Return one line of readable JSON, with terminal control characters escaped."""
    narrow = (getattr(sys.stdout, "encoding", None) or "utf-8").lower().replace("-", "") != "utf8"
    return safe(json.dumps(value, ensure_ascii=narrow, separators=(", ", ": ")))


def colours() -> bool | None:
    """Return click's `color` argument: False to disable styling, or None to style only on a terminal."""
    return False if os.environ.get("NO_COLOR") or os.environ.get("TERM") == "dumb" else None


def say(line: str = "") -> None:
    """Print a message on standard error."""
    click.echo(safe(line), err=True)


class Printer:
    """Prints rows as a table, a JSON array or NDJSON."""

    def __init__(self, form: str) -> None:
        self.form = form

    def rows(self, rows: Iterable[dict[str, Any]], columns: Sequence[str], empty: str = "") -> None:
        """Print rows. A table shows `columns` in order, or the message `empty` if there are no rows."""
        if self.form == "ndjson":
            for row in rows:
                click.echo(as_json(row))
        elif self.form == "json":
            click.echo("[" + ",\n ".join(as_json(row) for row in rows) + "]")
        else:
            all_rows = list(rows)
            if all_rows:
                self._table(all_rows, columns)
            elif empty:
                say(empty)

    def one(self, row: dict[str, Any], lines: Iterable[str]) -> None:
        """Print one record as JSON, or `lines` in the table format. The caller must escape `lines`."""
        if self.form == "table":
            for line in lines:
                click.echo(line)
        else:
            click.echo(as_json(row))

    def _table(self, rows: list[dict[str, Any]], columns: Sequence[str]) -> None:
        for line in table([[cell(row.get(column)) for column in columns] for row in rows], columns):
            click.echo(line)


def table(rows: list[list[str]], columns: Sequence[str], headings_as_given: bool = False) -> Iterable[str]:
    """Yield the lines of a table, by default with an upper-case header. The last column is not padded."""
    headings = columns if headings_as_given else [column.upper().replace("_", " ") for column in columns]
    grid = [[safe(text) for text in row] for row in (headings, *rows)]
    widths = [max(_width(row[at]) for row in grid) for at in range(len(columns))]
    for number, row in enumerate(grid):
        line = "  ".join([_padded(text, width) for text, width in zip(row[:-1], widths[:-1], strict=True)] + row[-1:])
        yield click.style(line, bold=True) if number == 0 and colours() is None and sys.stdout.isatty() else line


def cell(value: Any) -> str:
    """Format a table cell: text unquoted, None as "-", and anything else as JSON."""
    if value is None:
        return "-"
    return safe(value) if isinstance(value, str) else as_json(value)


def print_csv(columns: Iterable[str], rows: Iterable[Iterable[Any]]) -> None:
    """Print a header and rows as CSV. Text that a spreadsheet would run as a formula gets an apostrophe."""
    writer = csv.writer(sys.stdout, lineterminator="\n")
    writer.writerow(map(_csv_cell, columns))
    writer.writerows(map(_csv_cell, row) for row in rows)


def _csv_cell(value: Any) -> str:
    text = "" if value is None else cell(value)
    return "'" + text if isinstance(value, str) and FORMULA.match(text) else text


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _padded(text: str, width: int) -> str:
    return text + " " * (width - _width(text))
