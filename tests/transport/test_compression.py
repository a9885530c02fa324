"""Compression of delta chunks: negotiation, round trips, and rejection of malformed or oversized columns."""

from __future__ import annotations

import random
import tracemalloc
from pathlib import Path
from typing import Any

import msgspec
import pytest
import zstandard

import crdtsync
from crdtsync.config import Config
from crdtsync.errors import BadFrame, ConfigError
from crdtsync.replication import messages as m
from crdtsync.rows.packed import PackedRows
from crdtsync.transport import compression
from crdtsync.transport.field_codecs import DEFAULT_LIMITS, Limits
from crdtsync.transport.outbox import Outbox
from crdtsync.transport.pb import replication_pb2 as pb
from crdtsync.transport.wire import decode, decode_all, encode
from tests.transport.support import Net

PLAIN = b"\x00\x03abc" * 2000
HELLO = m.Hello(node="n", cluster=1, start=1, instance=1, actor=1, address="h:1", state="member")


def part(keys: bytes = PLAIN, images: bytes = PLAIN, push: bool = False) -> m.Part:
    rows = PackedRows(actors=(1, 2), count=len(keys) // 5, keys=keys, images=images)
    return m.Part(transfer=1, bucket="b", push=push, node="n", start=1, number=0, base={}, rows=rows, last=False)


def compressed_frame(message: m.Part) -> bytes:
    rows, bits = compression.compress(message.rows)
    return encode(msgspec.structs.replace(message, rows=rows), bits)


def frame_with_columns(*columns: Any, compressed: int = 3) -> bytes:
    """Return a frame with one chunk per column, which uses that column as its compressed keys and images."""
    rows = [pb.PackedRows(actors=[1], count=1, keys=column, images=column, compressed=compressed) for column in columns]
    parts = [pb.Message(part=pb.Part(bucket="b", node="n", rows=each)) for each in rows]
    return pb.Frame(messages=parts).SerializeToString()


def zstd_frame(column: bytes, **how: Any) -> bytes:
    return zstandard.ZstdCompressor(write_checksum=True, **how).compress(column)


# ---- single frames


def test_packed_records_are_compressed_too() -> None:
    message = msgspec.structs.replace(part(), rows=PackedRows((1,), 0, b"", b"", PLAIN, 7))
    frame = compressed_frame(message)
    assert compression.should_compress(message) and len(frame) < len(PLAIN) // 10
    assert decode(frame) == message


def test_round_trip() -> None:
    message = part()
    frame = compressed_frame(message)
    assert len(frame) < len(encode(message)) // 10
    assert decode(frame) == message


def test_a_column_that_does_not_shrink_stays_plain() -> None:
    noise = random.Random(1).randbytes(8000)
    rows, bits = compression.compress(part(images=noise).rows)
    assert bits == compression.KEYS and rows.images == noise
    assert decode(compressed_frame(part(images=noise))) == part(images=noise)


def test_only_large_pulled_chunks_are_compressed() -> None:
    assert compression.should_compress(part())
    assert not compression.should_compress(part(push=True))
    assert not compression.should_compress(part(keys=b"\x00\x03abc", images=b"x" * 100))


@pytest.mark.parametrize(
    ("column", "fragment"),
    [
        (b"", "zstd frame"),
        (b"garbage that is no frame", "zstd frame"),
        (zstd_frame(PLAIN)[:-5], "zstd frame"),
        (zstd_frame(PLAIN)[:7], "zstd frame"),
        (zstd_frame(PLAIN) + b"more", "zstd frame"),
        (zstd_frame(PLAIN)[:-1] + b"\0", "zstd frame"),  # wrong checksum
        (zstd_frame(PLAIN, write_content_size=False), "declare its size"),
        (b"\x50\x2a\x4d\x18\x04\x00\x00\x00abcd", "declare its size"),  # a skippable zstd frame
        (zstd_frame(b""), "declare its size"),
    ],
    ids=["empty", "garbage", "cut", "head alone", "two", "damaged", "no size", "skipped", "of nothing"],
)  # fmt: skip
def test_malformed_columns_raise_bad_frame(column: bytes, fragment: str) -> None:
    with pytest.raises(BadFrame, match=rf"part\.rows\.keys .*{fragment}"):
        decode(frame_with_columns(column))


@pytest.mark.parametrize("declared", [len(PLAIN) - 1, len(PLAIN) + 1])
def test_wrong_declared_size_is_rejected(declared: int) -> None:
    honest = zstd_frame(PLAIN)
    assert zstandard.get_frame_parameters(honest).content_size == len(PLAIN)
    field = (len(PLAIN) - 256).to_bytes(2, "little")  # zstd's encoding of sizes from 256 to 65791 bytes
    assert honest[5:7] == field
    with pytest.raises(BadFrame, match=r"part\.rows\.keys .*zstd frame"):
        decode(frame_with_columns(honest[:5] + (declared - 256).to_bytes(2, "little") + honest[7:]))


def test_a_bomb_is_refused_before_it_is_allocated() -> None:
    bomb = zstd_frame(bytes(DEFAULT_LIMITS.frame_bytes + 1))
    frame = frame_with_columns(bomb)
    tracemalloc.start()
    try:
        with pytest.raises(BadFrame, match=r"would expand to 16777217 bytes; only 16777216 of message_bytes_max"):
            decode(frame)
        assert tracemalloc.get_traced_memory()[1] < 1024 * 1024
    finally:
        tracemalloc.stop()


def test_expansion_limit_applies_to_the_entire_frame() -> None:
    with pytest.raises(BadFrame, match="message_bytes_max"):
        decode_all(frame_with_columns(*[zstd_frame(bytes(1024 * 1024))] * 20))


def test_unknown_compression_bits_and_compressed_repairs_are_rejected() -> None:
    with pytest.raises(BadFrame, match=r"part\.rows\.compressed is 8"):
        decode(frame_with_columns(zstd_frame(PLAIN), compressed=8))
    rows = pb.PackedRows(actors=[1], count=1, keys=zstd_frame(PLAIN), compressed=1)
    request = pb.Frame(messages=[pb.Message(repair_request=pb.RepairRequest(bucket="b", keys=rows))])
    with pytest.raises(BadFrame, match=r"repair_request\.keys .*compressed"):
        decode(request.SerializeToString())


def test_compressed_chunks_are_rejected_unless_zstd_was_advertised(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(BadFrame, match="did not advertise zstd"):
        decode(compressed_frame(part()), Limits.of(Config(compression="off")))
    frame = compressed_frame(part())
    monkeypatch.setattr(compression, "zstandard", None)
    assert not compression.is_enabled(Config())
    with pytest.raises(BadFrame, match="did not advertise zstd"):
        decode(frame)


def test_unknown_compression_setting_is_rejected() -> None:
    with pytest.raises(ConfigError, match="compression"):
        Config(compression="lz4").validate()


def test_outbox_bounds_coalesced_frames_by_expanded_size() -> None:
    box = Outbox(1000, 100)
    for frame, expanded in ((b"a", 0), (b"b", 60), (b"c", 60), (b"d", 500)):
        box.put(frame, expanded)
    assert [box.take() for _ in range(4)] == [(b"ab", 2), (b"c", 1), (b"d", 1), (b"", 0)]


# ---- links


@pytest.mark.parametrize("theirs", ["auto", "off"])
@pytest.mark.parametrize("ours", ["auto", "off"])
def test_compression_needs_both_sides_to_enable_it(ours: str, theirs: str) -> None:
    net = Net("grpc")
    try:
        (a, mine), (b, others) = net.started(compression=ours), net.started(compression=theirs)
        link = net.join(a, mine, b, others)[0]
        back = others.ups[-1][0]
        a.send(link, HELLO)
        b.send(back, HELLO)
        net.until(lambda: mine.got.get(link) and others.got.get(back))
        for message in (part(), part(push=True), part(keys=b"\x00\x03abc", images=b"")):
            a.send(link, message)
        net.until(lambda: len(others.got[back]) == 4)
        assert others.got[back][1:] == [part(), part(push=True), part(keys=b"\x00\x03abc", images=b"")]
        both = ours == theirs == "auto"
        assert (a.counters["bytes_before_compression"] > 10 * a.counters["bytes_after_compression"]) == both
        assert others.got[back][0] == msgspec.structs.replace(HELLO, zstd=ours == "auto")
    finally:
        net.close()


def test_nothing_is_compressed_before_the_peers_hello() -> None:
    net = Net("grpc")
    try:
        a, _, link, _, others, back = net.pair()
        a.send(link, part())
        net.until(lambda: others.got.get(back))
        assert others.got[back] == [part()] and not a.counters["bytes_before_compression"]
    finally:
        net.close()


# ---- a cluster


@pytest.mark.parametrize("setting", ["auto", "off"])
def test_catch_up_is_compressed_only_if_enabled(tmp_path: Path, setting: str) -> None:
    settings: dict[str, Any] = {"listen": "127.0.0.1:0", "compression": setting}
    with crdtsync.open(tmp_path / "a", **settings) as source:
        with source.batch():
            for number in range(2000):
                source.lwwregister(f"key {number:06}").set("a value of some length")
        with crdtsync.open(tmp_path / "b", join=[source.address], **settings) as joiner:
            joiner.wait_for(source.token(), 20)
            assert joiner.digest() == source.digest()
        counters = source.status()["counters"]
    smaller = counters.get("bytes_after_compression", 0) < counters.get("bytes_before_compression", 0) // 2
    assert smaller == (setting == "auto")
