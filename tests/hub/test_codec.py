"""The hub's encoding: the compiled routines against their references, and against the msgpack package."""

import enum
import os
import subprocess
import sys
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


@pytest.fixture(scope="module")
def native():
    if "native" not in laws.implementations():
        pytest.skip("this build has no compiled routines")
    from crdtsync.hub import _native

    return _native.Codec(codec.EXTENSIONS, codec.reference_pack)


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
def test_compiled_and_reference_agree(native, value):
    packed = native.pack(value)
    assert packed == codec.reference_pack(value)
    expected = repr(msgpack.unpackb(packed, ext_hook=codec.reference_ext_hook, strict_map_key=False))
    assert repr(codec.unpack(packed)) == expected
    assert repr(msgspec.msgpack.decode(packed, ext_hook=native.ext_hook)) == expected


def test_every_width_of_a_number_or_a_length_agrees(native):
    values = [sign * 2**bits + step for bits in range(66) for sign in (1, -1) for step in (-1, 0, 1)]
    for length in LENGTHS:
        values += ["x" * length, "é" * length, b"x" * length, Decimal("1" * length)]
        values += [[0] * length, (0,) * length, dict.fromkeys(range(length))]
    for value in values:
        assert native.pack(value) == codec.reference_pack(value)


@pytest.mark.parametrize(
    "value",
    [
        Colour.RED,
        Size.LARGE,
        Moment(2024, 1, 1),
        OrderedDict(a=Decimal(1)),
        namedtuple("Pair", "a b")(1, date.max),
        bytearray(b"x"),
        memoryview(b"x"),
        msgpack.ExtType(0, b"1"),
        {1},
        object(),
        "\ud800",
    ],
    ids=lambda value: type(value).__name__,
)
def test_subclasses_and_refusals_agree(native, value):
    assert laws.outcome(native.pack, ["before", value]) == laws.outcome(codec.reference_pack, ["before", value])


def test_nesting_is_bounded(native):
    endless = Row("loop")
    endless.value = {"again": [endless]}
    for pack in (native.pack, codec.reference_pack):
        for value in (nested(1025), endless):
            with pytest.raises(ValueError, match="recursion limit"):
                pack(value)
    deepest = native.pack(nested(1024))
    assert native.pack(codec.unpack(deepest)) == deepest


def test_bytes_that_are_cut_off_or_unknown_are_refused(native):
    packed = codec.pack({"a": [Decimal("1.5"), datetime(2024, 1, 1), "text", 2**40]})
    for damaged in [*(packed[:end] for end in range(len(packed))), packed + b"\0", b"\xd4\x63x", b"\xd4\x00\xff"]:
        with pytest.raises(ValueError):
            codec.unpack(damaged)
    for code, payload in ((99, b"1"), (-2, b"1"), (0, b"\xff"), (1, b"soon"), (1, b"")):
        refusal = laws.outcome(native.ext_hook, code, payload)
        assert refusal == laws.outcome(codec.reference_ext_hook, code, payload) and refusal[0].endswith("Error")


def test_a_struct_comes_back_with_its_values():
    row = Row("x", {"price": Decimal("1.50"), "at": datetime(2024, 1, 1, tzinfo=UTC)})
    assert repr(codec.decoder(Row)(codec.pack(row))) == repr(row)


@pytest.mark.parametrize(("forced", "expected"), [("", "True"), ("pure", "True"), ("native", "setup.py build_ext")])
def test_the_reference_stands_in_for_a_missing_extension(forced, expected):
    script = """if True:
        import os, sys, crdtsync
        os.environ["CRDTSYNC_KERNELS"], sys.modules["crdtsync.hub._native"] = sys.argv[1], None
        from crdtsync.hub.store import codec
        print(codec.pack is codec.reference_pack)
    """
    environment = {**os.environ, "CRDTSYNC_KERNELS": ""}
    done = subprocess.run([sys.executable, "-c", script, forced], env=environment, capture_output=True, text=True)
    assert expected in done.stdout + done.stderr
