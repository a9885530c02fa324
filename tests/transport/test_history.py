"""Bytes that a slow link has carried lately do not cross it again."""

from __future__ import annotations

import random
import weakref
from contextlib import closing

import msgspec
import pytest
import zstandard

from crdtsync.config import KIB, MIB
from crdtsync.devtools.demo.line import Line
from crdtsync.errors import BadFrame
from crdtsync.replication.messages import Message
from crdtsync.transport import history, pieces
from crdtsync.transport.pieces import COMPRESSED, FORGET, LAST, MORE, Joiner, Splitter
from tests.transport.support import Net, part, small
from tests.transport.test_pieces import cross

SLOW, ROUND_TRIP = 128 * KIB, 0.08


@pytest.fixture(autouse=True)
def no_other_compressors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "_compressors", weakref.WeakSet())


def new_ends() -> tuple[Splitter, Joiner]:
    return Splitter(may_compress=True), Joiner(16 * MIB, may_expand=True)


def piece(size: int, blocks: bytes, kind: bytes = LAST) -> bytes:
    return COMPRESSED[kind] + size.to_bytes(4, "little") + blocks


@pytest.mark.parametrize(("count", "size"), [(1, MIB), (2500, 2000), (10_000, 300)])
def test_values_cross_once_although_three_frames_have_them(count: int, size: int) -> None:
    dice, ends, now, on_line = random.Random(1), new_ends(), 0.0, 0
    values = [dice.randbytes(size) for _ in range(count)]
    for separator in (b"record", b"state", b"log"):
        now, _ = cross(separator.join(values), SLOW, ROUND_TRIP, ends, now)
        assert ends[0].frame_bytes == ends[1].frame_bytes
        on_line += ends[0].frame_bytes
        dice.shuffle(values)
    assert on_line < 1.25 * count * size


def test_a_fast_line_is_not_compressed_even_if_its_receiver_stalls() -> None:
    ends = new_ends()
    now, _ = cross(bytes(4 * MIB), 100 * MIB, 0.001, ends)
    now, _ = cross(bytes(MIB), SLOW, 0.001, ends, now)
    assert ends[0].frame_bytes == MIB
    cross(bytes(MIB), SLOW, 0.001, ends, now + pieces.FAST_SECONDS)
    assert ends[0].frame_bytes < MIB / 10, "the line has stayed slow"


def test_a_history_ends_with_the_slowness_and_another_can_begin() -> None:
    splitter, joiner = ends = new_ends()
    now, frame = 0.0, random.randbytes(200_000)
    for _ in range(2):
        now, _ = cross(frame, SLOW, ROUND_TRIP, ends, now)
        assert splitter.is_compressing and not splitter.stop_compressing(now)
        now += pieces.COMPRESS_SECONDS + 1
        assert splitter.stop_compressing(now) and not splitter.is_compressing
        assert joiner.add(FORGET, now) is None and not joiner.receipts_owed


def test_a_history_can_end_before_it_has_compressed_a_piece() -> None:
    splitter, joiner = ends = new_ends()
    now, _ = cross(bytes(12_000), 16 * KIB, ROUND_TRIP, ends)  # all of it is sent before the first receipt
    assert splitter.is_compressing and splitter.frame_bytes == 12_000
    now += pieces.COMPRESS_SECONDS + 1
    assert splitter.stop_compressing(now)
    assert joiner.add(FORGET, now) is None and not joiner.receipts_owed


def test_a_process_has_a_limited_number_of_histories(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "COMPRESSORS_MAX", 1)
    first, second = new_ends(), new_ends()
    for ends in (first, second):
        cross(bytes(200_000), SLOW, ROUND_TRIP, ends)
    assert (first[0].is_compressing, second[0].is_compressing) == (True, False)
    assert first[0].stop_compressing(100.0)
    cross(bytes(200_000), SLOW, ROUND_TRIP, second, 100.0)
    assert second[0].is_compressing


def with_large_window() -> bytes:
    parameters = zstandard.ZstdCompressionParameters(window_log=history.WINDOW_LOG + 1)
    stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj()
    return stream.compress(b"abc") + stream.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)


@pytest.mark.parametrize(
    ("invalid", "reason"),
    [
        (piece(10_001, zstandard.compress(bytes(10_001))), "message_bytes_max"),
        (piece(10, b"this is not zstd"), "not valid zstd"),
        (piece(3, with_large_window()), "not valid zstd"),
        (piece(10, zstandard.compress(b"short")), "declares"),
        (piece(0, b""), "declares"),
        (piece(5, zstandard.compress(b"short"), MORE), "too short"),
    ],
)
def test_invalid_pieces(invalid: bytes, reason: str) -> None:
    with pytest.raises(BadFrame, match=reason):
        Joiner(10_000, may_expand=True).add(invalid, 0.0)


def test_a_piece_expands_no_further_than_it_declares() -> None:
    joiner, bomb = Joiner(10_000, may_expand=True), history.Compressor().compress(memoryview(bytes(8 * MIB)))[4:]
    assert joiner.add(piece(5000, bomb), 0.0) == bytes(5000)
    with pytest.raises(BadFrame, match="declares"):
        joiner.add(piece(5000, bomb), 0.0)


@pytest.mark.parametrize("unoffered", [piece(3, zstandard.compress(b"abc")), FORGET])
def test_a_compressed_piece_needs_the_offer(unoffered: bytes) -> None:
    with pytest.raises(BadFrame, match="unknown kind"):
        Joiner(10_000).add(unoffered, 0.0)


@pytest.mark.parametrize(("ours", "theirs"), [("auto", "auto"), ("auto", "off"), ("off", "auto")])
def test_a_slow_link_compresses_if_both_ends_allow_it(monkeypatch: pytest.MonkeyPatch, ours: str, theirs: str) -> None:
    monkeypatch.setattr(pieces, "SLOW_SECONDS", 0.0)  # the first receipt shows that the line is slow
    empty = part(1, 0)
    message = msgspec.structs.replace(empty, rows=msgspec.structs.replace(empty.rows, images=random.randbytes(100_000)))
    with closing(Net("grpc")) as net:
        (a, at_a), (b, at_b) = net.started(compression=ours), net.started(compression=theirs)
        with Line(int(b.address.rpartition(":")[2]), round_trip=0.04, bits_per_second=8_000_000) as line:
            a.connect(line.address)
            net.until(lambda: at_a.ups and at_b.ups)

            def exchange(*messages: Message) -> None:
                expected = [*at_a.got.get(at_a.links()[0], ()), *messages]
                for each in messages:
                    a.send(at_a.links()[0], each)
                    b.send(at_b.links()[0], each)
                net.until(lambda: [*at_a.got.values()] == [*at_b.got.values()] == [expected])

            exchange(message, small(2), message, message)
            assert (line.total.bytes < 400_000) == (ours == theirs)
            assert (a.counters["bytes_received"] < 200_000) == (ours == theirs)
            monkeypatch.setattr(pieces, "COMPRESS_SECONDS", 0.0)
            exchange(small(3), message)
            assert not history._compressors
