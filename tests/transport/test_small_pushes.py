"""The compiled codec of small pushes gives the same frames, messages and errors as protobuf does."""

from __future__ import annotations

from unittest.mock import patch

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync import kernels
from crdtsync.errors import BadFrame, InvariantViolated
from crdtsync.replication import messages as m
from crdtsync.rows.packed import PackedRows
from crdtsync.transport import wire
from crdtsync.transport.field_codecs import DEFAULT_LIMITS, Limits
from tests.lengths import cases
from tests.transport.strategies import BUCKET, CLOCK, NAME, NUMBER, U64, packed_rows

PUSHES = st.builds(
    m.Part, transfer=U64, bucket=BUCKET, push=st.just(True), node=NAME, start=NUMBER, number=st.just(0), base=CLOCK,
    rows=packed_rows(), last=st.just(True), target=CLOCK, floor=CLOCK, stamp_floor=U64,
)  # fmt: skip
PUSH = m.Part(
    transfer=300, bucket="bé", push=True, node="n", start=2**62, number=0, base={1: 1, 3: 200}, last=True,
    rows=PackedRows((1, 2), 2, b"\0\1a\1\1b", b"xy"), target={1: 2**62, 3: 200}, floor={1: 1}, stamp_floor=9,
)  # fmt: skip


def outcome(frame: bytes, limits: Limits) -> list[m.Message] | str:
    try:
        return wire.decode_all(frame, limits)
    except BadFrame as error:
        return error.message


def assert_decodes_as_protobuf_does(frames: list[bytes], limits: Limits = DEFAULT_LIMITS) -> None:
    found = [outcome(frame, limits) for frame in frames]
    with patch.object(wire, "push_unpack", lambda *arguments: None):
        assert found == [outcome(frame, limits) for frame in frames]


@given(PUSHES)
@settings(max_examples=cases(100))
def test_a_push_has_the_frame_that_protobuf_gives_it(push: m.Part) -> None:
    frame = wire.encode(push)
    with patch.object(wire, "push_pack", lambda *arguments: None):
        assert frame == wire.encode(push)
    assert kernels.push_unpack(frame, DEFAULT_LIMITS.actors) is not None
    assert wire.decode(frame) == push


@pytest.mark.parametrize(
    "values",
    [(0, 1, 2, 3, 0x7F, 0x80, 0xFF), pytest.param(range(256), marks=pytest.mark.long)],
    ids=["some values", "all values"],
)
def test_a_frame_with_one_changed_byte(values) -> None:
    frame = wire.encode(PUSH)
    changed = [frame[:at] + bytes([value]) + frame[at + 1 :] for at in range(len(frame)) for value in values]
    assert_decodes_as_protobuf_does(changed)


def test_a_frame_that_is_cut_off_or_continues() -> None:
    frame = wire.encode(PUSH)
    assert_decodes_as_protobuf_does([(2 * frame)[:length] for length in range(2 * len(frame) + 1)])


@pytest.mark.parametrize(
    "fields",
    [
        {"bucket": ""}, {"bucket": "b" * 65}, {"node": "n" * 256}, {"start": 2**63}, {"base": {0: 1}},
        {"target": {1: 0}}, {"floor": {1: 2**63}}, {"base": {1: 1, 2: 1, 3: 1}},
        {"rows": PackedRows((1, 2, 3), 1, b"ab", b"")}, {"rows": PackedRows((2, 2), 1, b"ab", b"")},
        {"rows": PackedRows((1,), 2**63, b"ab", b"")},
    ],
)  # fmt: skip
def test_a_push_beyond_a_limit_is_refused(fields) -> None:
    with pytest.raises(BadFrame):
        wire.decode(
            wire.encode(msgspec.structs.replace(PUSH, **fields)), msgspec.structs.replace(DEFAULT_LIMITS, actors=2)
        )


@pytest.mark.parametrize("fields", [{"transfer": -1}, {"node": "\ud800"}, {"base": {2**64: 1}}, {"target": {1: "1"}}])
def test_a_value_that_does_not_fit_its_field_is_a_bug(fields) -> None:
    with pytest.raises(InvariantViolated):
        wire.encode(msgspec.structs.replace(PUSH, **fields))
