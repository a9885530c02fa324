"""Extreme timestamps and wall clocks: a future timestamp can be overwritten, unless it is the last possible one."""

from __future__ import annotations

import time

import pytest

from crdtsync import Node
from crdtsync.clocks.hybrid import STAMP_LAST, stamp_of_ms
from crdtsync.errors import ClockExhausted
from crdtsync.replication import messages as m
from crdtsync.rows.values import encode
from tests.system.hostile.checks import DEADLINE, assert_rejected, assert_working, counters
from tests.system.hostile.liar import Liar
from tests.system.hostile.rows import columns, latest
from tests.system.integration.waiting import until

YEAR = 365 * 86_400_000  # ms


def push_stamp(liar: Liar, name: str, stamp: int) -> m.Message:
    """Push a write to the LWW register `name` with the timestamp `stamp`."""
    seq = liar.next_dot()
    row = (name.encode() + b"\0l", latest([(0, seq)], 0, seq, stamp, encode("liar's")))
    return liar.push(columns([row], (Liar.ACTOR,)), {Liar.ACTOR: seq})


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@pytest.mark.parametrize("stamp", [
    0,
    1,
    0xFFFF,
    pytest.param(stamp_of_ms(now_ms()) | 0xFFFF, id="a full logical counter"),
    pytest.param(stamp_of_ms(now_ms() + 10 * YEAR), id="10 years ahead"),
    pytest.param(stamp_of_ms(now_ms() + 10 * YEAR) | 0xFFFF, id="10 years ahead with a full counter"),
    pytest.param(STAMP_LAST - 2, id="two before the last"),
])  # fmt: skip
def test_extreme_timestamp_can_be_overwritten(node: Node, friend: Node, liar: Liar, stamp: int) -> None:
    liar.ready()
    name = f"r{stamp}"
    assert isinstance(push_stamp(liar, name, stamp), m.Credit)
    assert node.lwwregister(name).value == "liar's"
    friend.wait_for(node.token(), DEADLINE)
    friend.lwwregister(name).set("mended")
    node.wait_for(friend.token(), DEADLINE)
    assert node.lwwregister(name).value == "mended"
    node.lwwregister(name).clear()
    friend.wait_for(node.token(), DEADLINE)
    assert not friend.lwwregister(name).exists
    assert node.digest() == friend.digest()


def test_far_future_timestamp_is_counted(node: Node, liar: Liar) -> None:
    liar.ready()
    before = counters(node).get("clock_skew_stamps", 0)
    assert isinstance(push_stamp(liar, "ahead", stamp_of_ms(now_ms() + 10 * YEAR)), m.Credit)
    assert counters(node)["clock_skew_stamps"] == before + 1
    assert isinstance(push_stamp(liar, "near", stamp_of_ms(now_ms() + 1000)), m.Credit)
    assert counters(node)["clock_skew_stamps"] == before + 1


def test_largest_timestamp_is_accepted_but_cannot_be_overwritten(node: Node, liar: Liar) -> None:
    """The largest valid timestamp is accepted, but any later write to that register raises a typed error."""
    liar.ready()
    assert isinstance(push_stamp(liar, "last", STAMP_LAST), m.Credit)
    for write in (lambda: node.lwwregister("last").set(1), node.lwwregister("last").clear, lambda: node.delete("last")):
        with assert_rejected(node, "clock_exhausted"), pytest.raises(ClockExhausted):
            write()
    assert node.lwwregister("last").value == "liar's"
    node.lwwregister("another").set("as ever")


def test_future_timestamp_does_not_affect_other_registers(node: Node, liar: Liar) -> None:
    from crdtsync.kernels import row_latest

    liar.ready()
    push_stamp(liar, "driver", stamp_of_ms(now_ms() + 10 * YEAR))
    node.lwwregister("untouched").set(1)
    image = node.local.store.buckets.get("default").get(b"untouched\0l")
    assert image is not None and row_latest(image)[0] <= stamp_of_ms(now_ms()) | 0xFFFF


@pytest.mark.parametrize("wall_ms", [0, 1, 2**63 - 1], ids=["0", "1", "2^63 - 1"])
def test_skewed_peer_wall_clock_raises_an_alarm(node: Node, liar: Liar, wall_ms: int) -> None:
    liar.ready()
    with assert_rejected(node, "clock_skew_alarm"):
        liar.announce(wall_ms=wall_ms)
        until(lambda: node.status()["peers"]["liar"]["skew_alarm"], DEADLINE)
    assert_working(node)
