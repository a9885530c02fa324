"""Enums, subclasses, numpy scalars and records are stored as plain values, or refused if that would lose something."""

from __future__ import annotations

import enum
from collections import OrderedDict, defaultdict
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from types import MappingProxyType
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import numpy as np
import pytest

from crdtsync.errors import InvalidValue
from crdtsync.rows import values


class Colour(str, enum.Enum):  # noqa: UP042 - str() of this kind of Enum is not its value
    RED = "red"


class Mixed(enum.Enum):
    ONE = 1
    PAIR = (Colour.RED, 2)
    RED = "red"


class Point(NamedTuple):
    x: int
    y: int


@dataclass(frozen=True)
class Line:
    sku: str
    price: Any


class Order(msgspec.Struct):
    lines: list[Line]


class Nanoseconds(datetime):
    """Like a pandas Timestamp with nanoseconds, it equals no datetime."""

    def __ne__(self, other: object) -> bool:
        return other is not self


class MultiDict(dict[str, int]):
    def items(self) -> Any:
        return [("a", 1), ("a", 2)]


def subclass(base: type, *args: Any, **keywords: Any) -> Any:
    return type("Sub", (base,), {"__str__": lambda self: "wrong", "__int__": lambda self: -1})(*args, **keywords)


CONVERTED = [
    (Colour.RED, "red"),
    (Mixed.PAIR, ("red", 2)),
    ({Colour.RED: Mixed.ONE}, {"red": 1}),
    ({Mixed.RED, "red"}, {"red"}),
    (Point(1, 2), (1, 2)),
    (OrderedDict(b=1, a=2), {"a": 2, "b": 1}),
    (defaultdict(list, a=[1]), {"a": [1]}),
    (MappingProxyType({"a": 1}), {"a": 1}),
    (bytearray(b"x"), b"x"),
    (memoryview(b"xyz")[::2], b"xz"),
    (subclass(str, "a"), "a"),
    (subclass(int, 2**70), 2**70),
    (subclass(float, -0.0), 0.0),
    (subclass(list, [1]), [1]),
    (subclass(set, [1]), {1}),
    (subclass(frozenset, [1]), frozenset({1})),
    (subclass(Decimal, "1.50"), Decimal("1.50")),
    (subclass(UUID, int=5), UUID(int=5)),
    (subclass(datetime, 2026, 1, 2, 3, tzinfo=UTC), datetime(2026, 1, 2, 3, tzinfo=UTC)),
    (subclass(date, 2026, 1, 2), date(2026, 1, 2)),
    (subclass(time, 3, 4), time(3, 4)),
    (subclass(timedelta, -1, 5), timedelta(-1, 5)),
    (Order([Line("a", Decimal(2))]), {"lines": [{"sku": "a", "price": Decimal(2)}]}),
    (np.bool_(True), True),
    (np.uint64(2**64 - 1), 2**64 - 1),
    (np.float32(0.1), 0.10000000149011612),
    (np.float64(1.5), 1.5),
    (np.longdouble(1.5), 1.5),
    (np.str_("a"), "a"),
    (np.bytes_(b"a"), b"a"),
    (np.datetime64("2026-01-02"), date(2026, 1, 2)),
    (np.datetime64("2026-01-02T03:04", "ns"), datetime(2026, 1, 2, 3, 4)),
    (np.timedelta64(2000, "ns"), timedelta(microseconds=2)),
]


@pytest.mark.parametrize(("value", "plain"), CONVERTED, ids=[type(plain).__name__ for _, plain in CONVERTED])
def test_value_encodes_like_its_plain_form(value: Any, plain: Any) -> None:
    assert values.encode(value) == values.encode(plain)
    assert values.encode({"in": [value]}) == values.encode({"in": [plain]})


def test_a_pydantic_model_inside_a_value_is_a_dict() -> None:
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model("Model", day=(date, ...), colour=(Colour, Colour.RED))
    assert values.load(values.encode([model(day=date.min)])) == [{"day": date.min, "colour": "red"}]


LOSSY = [
    Nanoseconds(2026, 1, 1),
    MultiDict(),
    {Mixed.RED: 1, "red": 2},
    {Mixed.ONE, True},
    {Line("a", 1)},
    Line,
    np.datetime64(1, "ns"),
    np.datetime64("12020-01-01"),
    np.datetime64("NaT", "us"),
    np.timedelta64(1, "M"),
    np.float32("nan"),
    np.complex64(1),
    np.array([1]),
]
if np.finfo(np.longdouble).nmant > 52:
    LOSSY.append(np.longdouble(1) / 3)


@pytest.mark.parametrize("value", LOSSY, ids=lambda value: type(value).__name__)
def test_lossy_value_is_rejected_with_its_path(value: Any) -> None:
    with pytest.raises(InvalidValue, match=r'at \["lines"\]\[0\]\["price"\]'):
        values.encode(Order([Line("a", value)]))


def test_an_element_must_be_hashable_as_it_is_stored() -> None:
    assert values.encode_element(bytearray(b"x")) == values.encode(b"x")
    assert values.decode_element(values.encode_element(frozenset({Point(1, 2)}))) == frozenset({(1, 2)})
    for element in (Line("a", 1), (Line("a", 1),)):
        with pytest.raises(InvalidValue, match="hashed"):
            values.encode_element(element)
