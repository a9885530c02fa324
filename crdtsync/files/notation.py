"""Numbers and dates as people write them.  A value with two readings is settled by an option or by its file."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import date, datetime, time
from functools import cached_property

from crdtsync.files.table import Table

NUMBERS = {
    mark: re.compile(
        rf"([+-]?)([0-9]*|[1-9][0-9]{{0,2}}(?:[{group}' \u2019][0-9]{{2,3}})*[{group}' \u2019][0-9]{{3}})"
        rf"(?:[{mark}]([0-9]*))?([eE][+-]?[0-9]{{1,3}})?"
    )
    for mark, group in (".,", ",.")
}
PLAIN = re.compile(r"-?[0-9]{1,40}(\.[0-9]{1,2})?")
CURRENCY = re.compile(r"^([+-]?)[$€£¥₹] ?| ?[$€£¥₹]$")
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
DATE = re.compile(
    r"(\d{1,4}|[a-z]{3,9})([-/. ]) ?(\d{1,2}|[a-z]{3,9}),?[-/. ] ?(\d{1,4})"
    r"(?:,? (\d{1,2}):(\d\d)(?::(\d\d)(?:\.(\d{1,6}))?)? ?([ap]m)?)?",
    re.ASCII,
)


class Number(str):
    """The digits of a numeric cell of a spreadsheet, whose point is a decimal point in every locale."""

    __slots__ = ()


class Ambiguous(ValueError):
    """A value has two readings."""


class Notation:
    """Reads the cells of one table.  Its methods raise ValueError with words that follow "the value is"."""

    def __init__(
        self, table: Table, option: Callable[[str], str], decimal_mark: str = "", date_order: str = "",
        numeric: Sequence[str] = (), dates: Sequence[str] = (),
    ) -> None:  # fmt: skip
        """The first ambiguous value starts another pass over the `numeric` or `dates` columns; a pipe has none."""
        self._table, self._option, self._numeric, self._dates = table, option, numeric, dates
        self._mark, self._order = decimal_mark, date_order

    def number(self, text: str) -> str:
        """A number as `Decimal` reads it."""
        if type(text) is Number or (self._mark != "," and PLAIN.fullmatch(text)):
            return str(text)
        readings = _numbers(text)
        if self._mark and self._mark not in readings:
            raise ValueError(f"not a number with the decimal mark {self._mark!r}")
        if not readings:
            raise ValueError("not a number such as 1234.50")
        if len(set(readings.values())) == 1:
            return next(iter(readings.values()))
        if mark := self._mark or self._usual_mark or ("." if self._table.decimal_point and "." in text else ""):
            return readings[mark]
        raise Ambiguous(
            f"ambiguous: its separator may mark decimals or thousands. Set {self._option('decimal_mark')} to '.' or ','"
        )

    def moment(self, text: str) -> datetime:
        """A date with or without a time of day."""
        try:
            return datetime.fromisoformat(text)
        except ValueError:
            readings = _moments(text, short_year=bool(self._order))
        if self._order and self._order not in readings:
            raise ValueError(f"not a date in the order {self._order}")
        if len(set(readings.values())) == 1:
            return next(iter(readings.values()))
        if readings and (order := self._order or self._usual_order):
            return readings[order]
        if readings or _moments(text, short_year=True):
            raise Ambiguous(
                f"ambiguous: the day or the month may be first. Set {self._option('date_order')} to dmy or mdy"
            )
        if re.fullmatch(r"[0-9]{5}(\.[0-9]+)?", text):
            raise Ambiguous("a spreadsheet's day number, whose first day varies. Format the column as a date")
        raise ValueError("not a date such as 2026-03-01")

    @cached_property
    def _usual_mark(self) -> str:
        return _agreed(map(_numbers, self._cells(self._numeric)))

    @cached_property
    def _usual_order(self) -> str:
        return _agreed(map(_moments, self._cells(self._dates)))

    def _cells(self, columns: Sequence[str]) -> Iterator[str]:
        for row in self._table.rows() if columns else ():
            yield from (cell for name in columns if type(cell := row.data.get(name)) is str)


def _agreed(readings: Iterable[Iterable[str]]) -> str:
    """The convention of the values that have only one reading, if they all share it."""
    only = {ways[0] for ways in map(list, readings) if len(ways) == 1}
    return only.pop() if len(only) == 1 else ""


def _numbers(text: str) -> dict[str, str]:
    """{decimal mark: the number with it}."""
    if len(text) > 400:
        return {}
    text = "".join(c if c.isdigit() and not c.isdecimal() else unicodedata.normalize("NFKC", c) for c in text)
    text = text.strip().replace("\u2212", "-")
    if text.startswith("(") and text.endswith(")"):  # how accountants write a negative number
        text = "-" + text[1:-1]
    text = CURRENCY.sub(r"\1", text)
    return {
        mark: found[1].strip("+") + (re.sub("[^0-9]", "", found[2]) or "0") + (f".{found[3]}" if found[3] else "")
        + (found[4] or "")
        for mark, pattern in NUMBERS.items()
        if (found := pattern.fullmatch(text)) and (found[2] or found[3])
    }  # fmt: skip


def _moments(text: str, short_year: bool = False) -> dict[str, datetime]:
    """{order of day and month: the moment with it}."""
    if not (found := DATE.fullmatch(unicodedata.normalize("NFKC", text[:100]).lower())):
        return {}
    a, separator, b, c, hour, minute, second, fraction, half = found.groups()
    if a.isdigit() and len(a) == 4:
        parts = dict.fromkeys(("dmy", "mdy"), (a, b, c))
    elif len(c) != 4 and not (short_year and len(c) == 2):
        return {}
    elif a.isalpha() or b.isalpha():
        parts = dict.fromkeys(("dmy", "mdy"), (c, a, b) if a.isalpha() else (c, b, a))
    else:
        parts = {"dmy": (c, b, a)} if separator == "." else {"dmy": (c, b, a), "mdy": (c, a, b)}
    hours = int(hour) % 12 + 12 * (half == "pm") if half else int(hour or 0)
    readings = {}
    for order, (year, month, day) in parts.items():
        century = 0 if len(year) == 4 else 2000 if int(year) < 69 else 1900
        try:
            when = date(century + int(year), MONTHS.index(month[:3]) + 1 if month.isalpha() else int(month), int(day))
            clock = time(hours, int(minute or 0), int(second or 0), int((fraction or "").ljust(6, "0")))
            readings[order] = datetime.combine(when, clock)
        except ValueError:
            continue
    return readings
