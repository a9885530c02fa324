"""The frames on a directory's socket keep their format, however the bytes of a connection are cut."""

from __future__ import annotations

import math
import struct
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtsync.errors import ValueTooLarge
from crdtsync.sharing.frames import CALL, call_frame, call_in, frame, frame_reader
from tests.lengths import cases


@given(st.lists(st.tuples(st.integers(0, 255), st.binary(max_size=20)), max_size=5), st.lists(st.integers(0, 125)))
@settings(max_examples=cases(100))
def test_frames_are_read_from_any_pieces(frames: list[tuple[int, bytes]], cuts: list[int]) -> None:
    data, reader = b"".join(frame(*each) for each in frames), frame_reader(20)
    assert data == b"".join(struct.pack("<IB", len(payload), kind) + payload for kind, payload in frames)
    pieces = [data[start:end] for start, end in pairwise([0, *sorted(cuts), 125])]
    assert [each for piece in pieces for each in reader.feed(piece)] == frames


@pytest.mark.parametrize("size", [21, 2**32 - 1])
def test_a_frame_is_refused_by_its_length_alone(size: int) -> None:
    reader, head = frame_reader(20), struct.pack("<IB", size, CALL)
    assert reader.feed(head[:3]) == []
    with pytest.raises(ValueTooLarge, match=f"{size:,} bytes; the limit is 20"):
        reader.feed(head[3:])


@pytest.mark.parametrize(("timeout", "sent"), [(None, 0), (0, 1), (-1, 1), (2.5, 2501), (1e7, 0), (math.inf, 0)])
def test_a_call_has_its_timeout_method_and_request(timeout: float | None, sent: int) -> None:
    payload = struct.pack("<IB", sent, 4) + b"Read" + b"request"
    assert call_frame("Read", b"request", timeout) == frame(CALL, payload)
    assert call_in(payload) == (b"Read", b"request", sent)


def test_a_call_that_is_cut_off_is_not_read_beyond_its_end() -> None:
    assert call_in(bytes(4)) is None
    assert call_in(bytes(4) + b"\xffRe") == (b"Re", b"", 0)
