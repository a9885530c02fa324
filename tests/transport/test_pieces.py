"""Large frames cross a link in pieces, whose size and number follow the speed of the line."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Iterator

import pytest

from crdtsync.config import KIB, MIB
from crdtsync.devtools.demo.line import Line
from crdtsync.errors import BadFrame
from crdtsync.transport.pieces import LAST, MARK, MORE, PIECE_BYTES_MIN, RECEIPT, Joiner, Splitter
from tests.transport.support import Net, part, small


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net("grpc")
    yield made
    made.close()


def cross(
    frame: bytes, rate: float, round_trip: float, ends: tuple[Splitter, Joiner] | None = None, now: float = 0.0
) -> tuple[float, float]:
    """Send a frame at `rate` bytes a second of virtual time. Return when it has arrived, and the longest queue."""
    (splitter, joiner), under_way = ends or (Splitter(), Joiner(len(frame))), deque[tuple[float, bytes]]()
    free_at = longest_queue = 0.0
    splitter.begin(frame, now)
    while True:
        while splitter.has_more and splitter.has_room(now):
            piece = splitter.take(now)
            free_at = max(free_at, now) + len(piece) / rate
            longest_queue = max(longest_queue, free_at - now)
            under_way.append((free_at + round_trip, piece))
        now, piece = under_way.popleft()
        joined = joiner.add(piece, now)
        splitter.confirm(joiner.take_receipts(), now)
        if joined is not None:
            assert joined == frame
            return now, longest_queue


@pytest.mark.parametrize("round_trip", [0.001, 0.08, 0.6, 1.5])
@pytest.mark.parametrize("rate", [8 * KIB, 32 * KIB, MIB, 100 * MIB])
def test_the_line_is_kept_busy_with_a_short_queue(rate: int, round_trip: float) -> None:
    frame = random.randbytes(4 * MIB)
    seconds, longest_queue = cross(frame, rate, round_trip)
    assert seconds < 1.1 * len(frame) / rate + 15 * round_trip
    assert longest_queue < 2 * (0.5 + round_trip + 24 * KIB / rate)


@pytest.mark.parametrize("round_trip", [0.0, 0.02])
def test_a_fast_line_takes_few_pieces_from_the_start(round_trip: float) -> None:
    splitter, now, pieces = Splitter(), 0.0, 0
    splitter.begin(bytes(256 * KIB), now)
    while splitter.has_more:
        count = 0
        while splitter.has_more and splitter.has_room(now):
            splitter.take(now)
            count += 1
        now, pieces = now + round_trip, pieces + count
        splitter.confirm(RECEIPT * count, now)
    assert pieces == 8  # four that fill the first window, and then one for each round trip


def test_the_window_shrinks_while_the_link_is_idle() -> None:
    splitter, sizes = Splitter(), []
    splitter.begin(bytes(8 * MIB), 0.0)
    for now in [0.001 * step for step in range(8)] + [60.0]:
        sizes.append(len(splitter.take(now)) - len(MORE))
        splitter.confirm(RECEIPT, now)
    assert sizes[0] == sizes[-1] == PIECE_BYTES_MIN < sizes[-2] / 20


@pytest.mark.parametrize("piece", [MARK, MARK + b"x" + bytes(5000), MORE + b"short", LAST + bytes(10_001)])
def test_invalid_pieces(piece: bytes) -> None:
    with pytest.raises(BadFrame):
        Joiner(10_000).add(piece, 0.0)


def test_pieces_cannot_exceed_the_size_of_a_frame() -> None:
    joiner = Joiner(10_000)
    assert joiner.add(MORE + bytes(6000), 0.0) is None
    with pytest.raises(BadFrame, match="message_bytes_max"):
        joiner.add(MORE + bytes(6000), 0.0)


@pytest.mark.parametrize("receipts", [RECEIPT, RECEIPT + b"x"])
def test_an_invalid_receipt_ends_the_link(net: Net, receipts: bytes) -> None:
    a, _, here, _, theirs, _ = net.pair()
    net.post_raw(a, here, receipts)
    net.until(lambda: theirs.downs)
    assert "bad frame: A receipt" in theirs.downs[0][1]


def test_both_ends_hear_of_a_slow_frame_and_keep_the_order(net: Net) -> None:
    (a, ours), (b, theirs) = net.started(), net.started()
    messages = [small(1), part(2, 100_000), small(3)]
    with Line(int(b.address.rpartition(":")[2]), bits_per_second=1_000_000) as line:
        a.connect(line.address)
        net.until(lambda: ours.ups and theirs.ups)
        for message in messages:
            a.send(ours.links()[0], message)
            b.send(theirs.links()[0], message)
        net.until(lambda: [*ours.got.values()] == [*theirs.got.values()] == [messages])
    assert ours.moves and theirs.moves


@pytest.mark.parametrize("dialler_closes", [False, True])
def test_a_graceful_close_delivers_large_frames(
    net: Net, dialler_closes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("crdtsync.transport.link.DRAIN_TIMEOUT", 10.0)
    monkeypatch.setattr("crdtsync.transport.grpc.DRAIN_TIMEOUT", 10.0)
    a, ours, here, b, theirs, there = net.pair()
    sender, link, receiver = (a, here, theirs) if dialler_closes else (b, there, ours)
    messages = [part(number, 300_000) for number in range(5)]
    for message in messages:
        sender.send(link, message)
    sender.disconnect(link)
    net.until(lambda: receiver.downs)
    assert [*receiver.got.values()] == [messages]
