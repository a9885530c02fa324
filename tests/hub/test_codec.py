"""The hub's encoding: golden bytes, round trips, and the msgpack package as a second opinion."""

import enum
from collections import OrderedDict, namedtuple
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

import msgpack
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync.hub.kit import codec
from tests import laws


class Row(msgspec.Struct, array_like=True, omit_defaults=True):
    name: str
    value: Any = None


class Colour(enum.StrEnum):
    RED = "red"


class Size(enum.IntEnum):
    LARGE = 300


class Moment(datetime):
    pass


ZONES = st.sampled_from([None, UTC, timezone(timedelta(0), "Z"), timezone(-timedelta(hours=3, seconds=7))])
SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.floats(),
    st.text(),
    st.binary(),
    st.decimals(),
    st.datetimes(timezones=ZONES),
    st.datetimes(timezones=ZONES).map(lambda moment: moment.replace(microsecond=0)),
    st.dates(),
    st.times(),
    st.timedeltas(),
    st.uuids(),
)
VALUES = st.recursive(
    SCALARS,
    lambda inner: st.one_of(
        st.lists(inner),
        st.lists(inner).map(tuple),
        st.dictionaries(st.text() | st.integers() | st.binary() | st.dates(), inner),
        st.builds(Row, st.text(), inner),
    ),
    max_leaves=12,
)
LENGTHS = [*range(1, 34), 255, 256, 511, 512, 513, 65_535, 65_536]


def assert_packed_as_by_msgpack(value):
    """The codec leaves a subclass of dict, with all that it holds, to the msgpack package."""
    assert codec.pack({"a": value}) == codec.pack(OrderedDict(a=value))


def nested(depth):
    value = 1
    for _ in range(depth):
        value = [value]
    return value


def test_the_bytes_of_stored_values_never_change():
    row = {"a": [Decimal("1.50"), datetime(2024, 2, 29, 1, 2, 3, 40, UTC), date(1, 2, 3)], "b": Row("x"), "c": 2**64}
    assert codec.pack(row) == (
        b"\x83\xa1a\x93\xd6\x001.50\xc7\x20\x012024-02-29T01:02:03.000040+00:00\xc7\x0a\x020001-02-03"
        b"\xa1b\x92\xa1x\xc0\xa1c\xc7\x14\x0618446744073709551616"
    )


@settings(max_examples=laws.cases(300), deadline=None)
@given(VALUES)
def test_values_are_packed_and_unpacked_as_by_msgpack(value):
    assert_packed_as_by_msgpack(value)
    packed = codec.pack(value)
    assert repr(codec.unpack(packed)) == repr(msgpack.unpackb(packed, ext_hook=codec.ext_hook, strict_map_key=False))
    assert codec.pack(codec.unpack(packed)) == packed


@settings(max_examples=laws.cases(100), deadline=None)
@given(st.decimals() | st.datetimes() | st.dates() | st.times() | st.timedeltas() | st.uuids() | st.integers(2**64))
def test_a_value_of_an_extension_type_comes_back(value):
    back = codec.unpack(codec.pack(value))
    assert (type(back), str(back)) == (type(value), str(value))


def test_every_width_of_a_number_or_a_length_agrees():
    values = [sign * 2**bits + step for bits in range(66) for sign in (1, -1) for step in (-1, 0, 1)]
    for length in LENGTHS:
        values += ["x" * length, "é" * length, b"x" * length, Decimal("1" * length)]
        values += [[0] * length, (0,) * length, dict.fromkeys(range(length))]
    for value in values:
        assert_packed_as_by_msgpack(value)


@pytest.mark.parametrize(
    ("value", "plain"),
    [
        (Colour.RED, "red"),
        (Size.LARGE, Size.LARGE.value),
        (Moment(2024, 1, 1), datetime(2024, 1, 1)),
        (OrderedDict(a=Decimal(1)), {"a": Decimal(1)}),
        (namedtuple("Pair", "a b")(1, date.max), [1, date.max]),
        (bytearray(b"x"), b"x"),
        (memoryview(b"x"), b"x"),
        (msgpack.ExtType(0, b"1"), Decimal(1)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_subclass_is_packed_as_its_plain_value(value, plain):
    assert codec.pack(["before", value]) == codec.pack(["before", plain])


def test_other_types_and_text_that_is_not_unicode_are_refused():
    for value in {1}, object():
        with pytest.raises(TypeError, match=f"cannot store a value of type {type(value).__name__}"):
            codec.pack(["before", value])
    with pytest.raises(UnicodeEncodeError):
        codec.pack(["before", "\ud800"])


def test_nesting_is_bounded():
    endless = Row("loop")
    endless.value = {"again": [endless]}
    for value in nested(1025), endless, OrderedDict(a=nested(1025)), OrderedDict(a=endless):
        with pytest.raises(ValueError, match="recursion limit"):
            codec.pack(value)
    deepest = codec.pack(nested(1024))
    assert codec.pack(codec.unpack(deepest)) == deepest


def test_bytes_that_are_cut_off_or_unknown_are_refused():
    packed = codec.pack({"a": [Decimal("1.5"), datetime(2024, 1, 1), "text", 2**40]})
    for damaged in [*(packed[:end] for end in range(len(packed))), packed + b"\0", b"\xd4\x63x", b"\xd4\x00\xff"]:
        with pytest.raises(ValueError):
            codec.unpack(damaged)
    for code, payload in ((99, b"1"), (-2, b"1"), (0, b"\xff"), (1, b"soon"), (1, b"")):
        with pytest.raises(ValueError):
            codec.ext_hook(code, payload)


def test_a_struct_comes_back_with_its_values():
    row = Row("x", {"price": Decimal("1.50"), "at": datetime(2024, 1, 1, tzinfo=UTC)})
    assert repr(codec.decoder(Row)(codec.pack(row))) == repr(row)
