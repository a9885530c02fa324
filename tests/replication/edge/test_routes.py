"""A device links to as few servers as hold its buckets, and follows when they move."""

from __future__ import annotations

import pytest

from crdtsync.replication.edge.routes import assign
from tests.replication.edge.fleet import Fleet, elements, total, write
from tests.storage.helpers import add, increment


@pytest.mark.parametrize(
    ("offered", "others", "mine", "replaced"),
    [
        (("a", "b"), {"s": ("a",)}, ("a", "b"), ["s"]),
        (("a", "b"), {"s": ("a", "c")}, ("b",), []),
        (("a*",), {"s": ("a1", "c")}, ("a*",), ["s"]),
        (("a1", "c"), {"s": ("a*",)}, ("c",), []),
        (("a",), {"s": ()}, ("a",), ["s"]),
    ],
)
def test_each_bucket_belongs_to_one_session(
    offered: tuple[str, ...], others: dict[str, tuple[str, ...]], mine: tuple[str, ...], replaced: list[str]
) -> None:
    assert assign(offered, others) == (mine, replaced)


def split() -> Fleet:
    """Return servers that hold "a*" and "b*"."""
    fleet = Fleet(1, buckets=("a*",))
    fleet.server(buckets=("b*",))
    for server, bucket in zip(fleet.servers, ("a1", "b1"), strict=True):
        fleet.until(lambda: server.engine.access(bucket) == "held")  # noqa: B023
        write(server, bucket, add, "s", bucket)
    fleet.run(2)
    return fleet


def test_a_device_finds_the_holder_through_a_server_that_has_nothing_for_it() -> None:
    fleet = split()
    device = fleet.device("d", buckets=("b1",))
    assert device.engine.reachable() == ["s1"] and elements(device, "b1") == ["b1"]
    fleet.until(lambda: not fleet.servers[0].engine.edges.leases.table, 5)


def test_a_device_uses_several_servers_if_none_holds_everything() -> None:
    fleet = split()
    device = fleet.device("d", buckets=("a*", "b*", "nowhere"))
    assert device.engine.reachable() == ["s0", "s1"] and device.engine.loaded
    assert device.engine.sync_progress()["blocked"] == {"nowhere": "No server holds it."}
    assert device.engine.access("nowhere") == "loading"
    for bucket in ("a2", "b2"):
        write(device, bucket, increment, "c", 1)
    device.sync()
    assert [server.store.buckets.names() for server in fleet.servers] == [["a1", "a2"], ["b1", "b2"]]


def test_a_round_does_not_end_while_a_holder_is_unreachable() -> None:
    fleet = split()
    device = fleet.device("d")
    fleet.cut("d", "s1")
    number = device.engine.sync_now(fleet.now)
    fleet.run(10)
    assert device.engine.online and device.engine.sync_progress()["done"] < number
    assert device.engine.sync_progress()["blocked"] == {"b*": "No server that holds it is reachable."}
    fleet.heal()
    fleet.until(lambda: device.engine.sync_progress()["done"] == number, 5)


@pytest.mark.long
def test_a_device_follows_a_bucket_that_moves_and_loses_no_write() -> None:
    fleet = split()
    first, second = fleet.servers
    device = fleet.device("d", buckets=("a1",))
    for turn in range(100):
        fleet.at(turn * 0.1, lambda: write(device, "a1", increment, "c", 1))
    second.engine.set_buckets(["a*", "b*"], False, fleet.now)
    fleet.settle(second)
    fleet.run(3)
    first.engine.set_buckets(["c"], False, fleet.now)
    fleet.settle(first)
    fleet.run(8)
    device.sync()
    assert device.engine.reachable() == ["s1"] and first.engine.access("a1") == "absent"
    assert total(second, "a1") == 100 and fleet.agree("a1", device)


@pytest.mark.long
def test_the_devices_of_a_server_that_leaves_move_to_another() -> None:
    fleet = Fleet(2)
    first, second = fleet.servers
    device = fleet.device("d")
    for turn in range(40):
        fleet.at(turn * 0.1, lambda: write(device, "b", increment, "c", 1))
    fleet.run(1)
    first.engine.leave(fleet.now)
    fleet.settle(first)
    fleet.until(lambda: first.engine.state == "left" and total(second, "b") == 40)
    fleet.until(lambda: list(device.engine.holdings.saved.leases) == ["s1"])
