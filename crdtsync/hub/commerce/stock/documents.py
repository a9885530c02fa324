"""Reads the lines of a document, such as an order, as a flow's `movements` describe them.  It needs no store."""

from __future__ import annotations

from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.expressions import MISSING
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.values import converter, to_datetime
from crdtsync.hub.spec import Field, Movements
from crdtsync.hub.store.links.edit import Time

AMOUNT_MAX = 1 << 53
ABSENT = (MISSING, None, "")
_integer = converter(Field(merge="ledger"))


class Return(NamedTuple):
    time: float
    units: int  # that went back into stock


class Line(Struct, gc=False):
    key: str | None
    id: str
    amount: int  # what it adds to the stock, after all its returns
    aliases: list[str]  # of the records that may hold its stock, most specific first
    returns: list[Return]  # oldest first
    location: str  # as the system names it


class Document(Struct, gc=False):
    id: str
    time: Time  # of its movements
    lines: list[Line]


class DocumentReader:
    def __init__(self, spec: Movements, mapper: Mapper) -> None:
        self._spec, self._mapper = spec, mapper
        self._amount_path = spec.count or spec.amount
        self._document, self._id, self._amount = map(expressions.getter, (spec.document, spec.id, self._amount_path))
        self._lines = expressions.getter(spec.lines) if spec.lines else lambda data: data
        self._at, self._record, self._returns, self._location, self._source = (
            expressions.getter(path) if path else lambda _: None
            for path in (spec.at, spec.record, spec.returns, spec.location or spec.to, spec.source)
        )

    def read(self, data: dict[str, Any], when: float, *, empty: bool) -> Document:
        """`when` dates a document that has no time of its own.  `empty` leaves out its lines.  Raises Invalid."""
        try:
            id, at = self._document(data), self._at(data)
            if id in ABSENT:
                raise ValueError(f"`{self._spec.document}`, which identifies it, is missing")
            lines = [] if empty else self._read_lines(self._lines(data))
            return Document(str(id), when if at in ABSENT else to_datetime(at).timestamp(), lines)
        except (ValueError, TypeError) as error:
            raise Invalid(f"The document's movements cannot be read: {error!s:.200}.") from None

    def read_counts(self, data: dict[str, Any], when: float, *, gone: bool) -> Document:
        """Lines whose amounts are levels.  One without a level is left out, and all are 0 in a row that is `gone`."""
        try:
            at, lines = None if gone else self._at(data), _list_of(self._lines(data))
            if gone:
                found = [Line(self._mapper.key(one), "", 0, [], [], _text(self._location(one))) for one in lines]
            else:
                found = self._read_lines(
                    [one for one in lines if not isinstance(one, dict) or self._amount(one) is not None]
                )
            return Document("", when if at in ABSENT else to_datetime(at).timestamp(), found)
        except (ValueError, TypeError, AttributeError) as error:
            raise Invalid(f"The count cannot be read: {error!s:.200}.") from None

    def _read_lines(self, lines: Any) -> list[Line]:
        if type(lines) is dict and not self._spec.to:
            return [self._read_line(1, lines)]
        if not isinstance(lines := [lines] if isinstance(lines, dict) else lines, list):
            raise ValueError(f"`{self._spec.lines}` is not a list of lines")
        found = [self._read_line(number, line) for number, line in enumerate(lines, 1)]
        if not self._spec.to:
            return found
        sources = [_text(self._source(line)) for line in lines]
        if not all([*sources, *(line.location for line in found)]):
            raise ValueError(f"a transfer needs both `{self._spec.source}` and `{self._spec.to}`")
        left = (replace(line, amount=-line.amount, location=name) for line, name in zip(found, sources, strict=True))
        return [*found, *left]

    def _read_line(self, number: int, line: Any) -> Line:
        spec = self._spec
        if not isinstance(line, dict):
            raise ValueError(f"line {number} is not an object")
        key, amount = self._mapper.key(line), _amount_of(self._amount(line))
        if amount is None:
            raise ValueError(f"line {number} has no usable `{self._amount_path}`")
        aliases = [str(alias) for alias in _list_of(self._record(line)) if alias not in ABSENT] if spec.record else []
        if key is None and not (spec.lines or aliases):
            raise ValueError(f"its key `{self._mapper.flow.key}` is missing")
        returns = self._read_returns(number, line) if spec.returns else []
        location = _text(self._location(line)) if spec.location or spec.to else ""
        return Line(key, _text(self._id(line)), spec.sign * amount, aliases, returns, location)

    def _read_returns(self, number: int, line: dict[str, Any]) -> list[Return]:
        return sorted(self._read_return(number, each) for each in _list_of(self._returns(line)))

    def _read_return(self, number: int, entry: Any) -> Return:
        units = _amount_of(entry.get("amount")) if isinstance(entry, dict) else None
        if units is None or entry.get("at") in ABSENT:
            raise ValueError(f"each of `{self._spec.returns}` in line {number} needs `amount` and `at`")
        return Return(to_datetime(entry["at"]).timestamp(), units)


def _amount_of(value: Any) -> int | None:
    amount: int | None = value if type(value) is int else None if value is MISSING else _integer(value)
    return None if amount is None or abs(amount) > AMOUNT_MAX else amount


def _list_of(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [] if value in ABSENT else [value]


def _text(value: Any) -> str:
    return "" if value in ABSENT else str(value)
