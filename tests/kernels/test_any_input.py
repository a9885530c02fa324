"""Whatever bytes the kernels get, they refuse them with a typed error or return what the format and the laws demand."""

from __future__ import annotations

import base64
import zlib
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.errors import CrdtsyncError, InvalidValue, ValueTooLarge
from crdtsync.rows.keys import check_name
from crdtsync.rows.values import _converted, encode, encode_element
from tests.kernels.histories import KINDS, History, Step, steps
from tests.kernels.merging import remapped
from tests.kernels.properties import check_columns, check_joins, check_operations, check_row, or_refusal
from tests.lengths import cases

CLOCKS = st.dictionaries(st.integers(0, 6), st.integers(1, 8) | st.just(2**64 - 1), max_size=5)


@st.composite
def images(draw: st.DrawFn, kind: int | None = None) -> bytes:
    """Draw a reachable encoded row."""
    kind = draw(st.sampled_from(KINDS)) if kind is None else kind
    history = History(kind).play([("write", 0, 0, 1), *draw(steps(12))])
    return draw(st.sampled_from([image for states in history.states.values() for image in states]))


@st.composite
def mutated(draw: st.DrawFn, good: st.SearchStrategy[bytes]) -> bytes:
    """Draw valid bytes, then change, truncate or append some."""
    data = bytearray(draw(good))
    for place, byte in draw(st.lists(st.tuples(st.integers(0, len(data) - 1), st.integers(0, 255)), max_size=3)):
        data[place] = byte
    cut = draw(st.none() | st.integers(0, len(data)))
    return bytes(data[:cut]) + draw(st.just(b"") | st.binary(max_size=3))


def check_all(x: bytes, y: bytes, clock: dict[int, int]) -> None:
    check_row(x, clock)
    check_operations(x)
    check_joins(x, y, clock)


@given(x=images(), y=images(), clock=CLOCKS)
@settings(max_examples=cases(150))
def test_reachable_states(x: bytes, y: bytes, clock: dict[int, int]) -> None:
    check_all(x, y, clock)


@given(x=mutated(images()), y=images() | mutated(images()), clock=CLOCKS)
@settings(max_examples=cases(250))
def test_mutated_bytes(x: bytes, y: bytes, clock: dict[int, int]) -> None:
    check_all(x, y, clock)
    check_all(y, x, clock)


@given(x=st.binary(max_size=30), y=images())
@settings(max_examples=cases(150))
def test_any_bytes(x: bytes, y: bytes) -> None:
    for kind in range(4):
        check_all(bytes((kind,)) + x, y, {0: 3})


@given(x=images(), clock=CLOCKS)
@settings(max_examples=cases(40))
def test_rows_truncated_at_every_byte(x: bytes, clock: dict[int, int]) -> None:
    for cut in range(len(x)):
        check_all(x[:cut], x, clock)


@given(data=st.binary(max_size=12), offset=st.integers(-2, 14))
@settings(max_examples=cases(250))
def test_a_varint_is_decoded_only_if_it_is_minimal_and_in_range(data: bytes, offset: int) -> None:
    for each in (data, bytes(byte | 0x80 for byte in data)):
        ends = [at + 1 for at in range(offset, len(each)) if each[at] < 0x80] if offset >= 0 else []
        digits = each[offset : ends[0]] if ends else b""
        value = sum((byte & 0x7F) << 7 * place for place, byte in enumerate(digits))
        is_valid = digits and (digits[-1] or len(digits) == 1) and value < 2**64
        assert or_refusal(kernels.varint_decode, each, offset) == ((value, ends[0]) if is_valid else None)
        assert not is_valid or kernels.varint_encode(value) == digits


@given(x=CLOCKS, y=CLOCKS | st.dictionaries(st.integers(-1, 2**64), st.integers(-1, 2**64), max_size=5))
def test_version_vectors(x: dict[int, int], y: dict[int, int]) -> None:
    for one, other in ((x, y), (y, x), (x, x), (x, dict(x))):
        ahead = {actor: seq for actor, seq in other.items() if seq > one.get(actor, 0)}
        assert list(kernels.vector_missing(one, other).items()) == list(ahead.items())
        assert list(kernels.vector_join(one, other).items()) == list((one | ahead).items())
        assert kernels.vector_covers(one, other) == (not ahead)


NAMES = st.text(st.characters(exclude_categories=()) | st.sampled_from("a\0\ud800\u00e9"), max_size=9)


@given(name=NAMES | st.binary(max_size=3) | st.none(), code=st.binary(max_size=2), most=st.integers(0, 12))
def test_a_name_has_a_prefix_if_it_is_valid(name: Any, code: bytes, most: int) -> None:
    try:
        check_name(name, most=most)
    except CrdtsyncError:
        assert kernels.name_prefix(name, code, most) is None
    else:
        assert kernels.name_prefix(name, code, most) == name.encode() + b"\0" + code


VALUES = (
    st.none() | st.booleans() | st.integers(-(2**65), 2**65) | st.floats() | st.binary(max_size=300) | NAMES
    | st.text(max_size=300) | st.lists(st.integers(), max_size=2) | st.integers(0, 66).map(lambda bits: -(2**bits) - 1)
)  # fmt: skip


@given(value=VALUES, most=st.integers(0, 400))
@settings(max_examples=cases(250))
def test_values(value: Any, most: int) -> None:
    packed = kernels.value_pack(value, most)
    if packed is not None:  # must match the general encoder
        assert packed == encode(value, bytes_max=most) == encode_element(value, bytes_max=most)
    elif type(value) in (str, bytes, bool, type(None)) or (type(value) is int and -(2**63) <= value < 2**63):
        with pytest.raises((InvalidValue, ValueTooLarge)):
            encode(value, bytes_max=most)


NESTED = st.recursive(VALUES, lambda inner: st.lists(inner, max_size=17) | st.dictionaries(NAMES, inner), max_leaves=20)


@given(value=NESTED, most=st.integers(0, 2000), depth=st.integers(0, 3))
@settings(max_examples=cases(250))
def test_nested_values(value: Any, most: int, depth: int) -> None:
    if (packed := kernels.value_pack(value, most, depth)) is not None:
        assert packed == _converted(value, depth, most) and len(packed) <= most


def test_values_of_any_length() -> None:
    for size in (31, 32, 255, 256, 65_535, 65_536, 70_000):
        for value in ("x" * size, "\u00e9" * (size // 2), b"x" * size):
            assert kernels.value_pack(value, 100_000) == encode(value)


def test_subclasses_and_other_types_take_the_slow_path() -> None:
    class Text(str):
        __slots__ = ()

    class Number(int):
        pass

    for value in (Text("a"), Number(3), 1 + 2j, (1,), {}, bytearray(b"a")):
        assert kernels.value_pack(value, 100) is None


@given(data=st.data(), steps=steps(15), count=st.integers(-1, 6), actors=st.integers(0, 9))
@settings(max_examples=cases(200))
def test_columns(data: st.DataObject, steps: list[Step], count: int, actors: int) -> None:
    rows = [(key, states[-1]) for kind in KINDS for key, states in History(kind).play(steps).states.items()]
    keys, column = kernels.rows_pack(rows, {actor: actor * 5 % 32 for actor in range(32)})
    unpacked = check_columns(len(rows), keys, column, 32)
    assert remapped(unpacked, [actor * 13 % 32 for actor in range(32)]) == rows
    fits = all(actor < actors for actor in kernels.rows_actors(unpacked))
    assert check_columns(len(rows), keys, column, actors) == (unpacked if fits else None)
    if rows:
        bad_keys, bad_column = data.draw(mutated(st.just(keys))), data.draw(mutated(st.just(column)))
        for columns in ((keys, bad_column), (bad_keys, column), (bad_keys, bad_column)):
            check_columns(len(rows), *columns, 32)
            check_columns(count, *columns, actors)


@given(st.binary(max_size=40), st.data())
def test_only_an_unaltered_token_is_unwrapped(content: bytes, data: st.DataObject) -> None:
    token = kernels.token_wrap(content)
    assert token == "c1." + base64.urlsafe_b64encode(zlib.crc32(content).to_bytes(4) + content).decode().rstrip("=")
    assert kernels.token_unwrap(token) == content
    altered = list(token)
    for place in data.draw(st.lists(st.integers(0, len(token) - 1), min_size=1, max_size=2)):
        altered[place] = data.draw(st.sampled_from("Aa0-_+/=é\ud800") | st.characters())
    cut = "".join(altered)[: data.draw(st.none() | st.integers(0, len(token)))]
    for text in (cut, data.draw(st.text(max_size=12))):
        found = kernels.token_unwrap(text)
        assert found is None or kernels.token_wrap(found) == text
