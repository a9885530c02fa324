"""Large deltas go in pages, in order of priority, and resume after a cut in both directions."""

from __future__ import annotations

from typing import Any

import pytest

from crdtsync.config import ClusterSettings
from crdtsync.replication import messages as m
from crdtsync.transport.compression import should_compress
from tests.replication.cluster import Node
from tests.replication.edge.fleet import Fleet, elements, fill, total, write
from tests.storage.helpers import add, increment, remove, reset, set_values

PAGE = 4096  # about 18 rows of `fill`
ROWS = 300


def rows_sent(fleet: Fleet, sender: Node, since: int) -> int:
    return sum(part.rows.count for part in fleet.parts(sender, since))


def run_until_sent(fleet: Fleet, sender: Node, since: int, rows: int) -> None:
    """Run with a slow link until the sender has sent this many rows."""
    fleet.rate = 100_000
    fleet.until(lambda: rows_sent(fleet, sender, since) >= rows)
    fleet.rate = 1e9


def restart(*nodes: Node) -> None:
    for node in nodes:
        node.store.flush()
        node.kill()
        node.start()


@pytest.mark.parametrize("failover", [False, True], ids=["restart", "failover"])
def test_a_first_copy_resumes(failover: bool) -> None:
    fleet = Fleet(2, part_bytes=PAGE)
    first, second = fleet.servers
    fill(first, "b", ROWS)
    fleet.until(lambda: fleet.agree("b"))
    since = len(fleet.sent)
    device = fleet.device("d", wait=False)
    run_until_sent(fleet, first, since, ROWS // 2)
    assert device.engine.access("b") == "loading"
    if failover:
        first.kill()
    restart(device)
    device.sync()
    assert fleet.agree("b", device)
    assert rows_sent(fleet, first, since) + rows_sent(fleet, second, since) < ROWS + 40


def test_a_first_copy_starts_again_with_a_server_that_has_collected_less(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet(2, part_bytes=PAGE)
    first, second = fleet.servers
    monkeypatch.setattr(second.engine.gc, "_collect", lambda bucket: None)
    fill(first, "b", ROWS)
    write(first, "b", add, "a", "x")
    write(first, "b", remove, "a", "x")
    fleet.until(lambda: first.store.buckets.floor("b") and fleet.agree("b"))
    since = len(fleet.sent)
    device = fleet.device("d", wait=False)
    run_until_sent(fleet, first, since, ROWS // 2)
    first.kill()
    restart(device)
    device.sync()
    assert not device.store.buckets.floor("b")
    assert device.store.buckets.get("b").count() == ROWS + 1, "the tombstone is missing"


def test_a_first_copy_starts_again_with_a_server_that_lacks_its_first_round() -> None:
    fleet = Fleet(2, part_bytes=PAGE)
    first, second = fleet.servers

    def lose(sender: str, receiver: str, message: m.Message) -> bool:
        """Keep the servers' rows apart, and hold back the device's second round."""
        if isinstance(message, m.EdgeFetch):
            return bool(message.since) and first.up
        return isinstance(message, m.Part) and receiver != "d"

    fleet.lose = lose
    fill(first, "b", ROWS, "first")
    fill(second, "b", ROWS, "second")
    device = fleet.device("d", wait=False)
    fleet.until(lambda: (cursor := device.store.spool.cursor("b", "")) is not None and bool(cursor[2]))
    assert device.store.spool.cursor("b", "")[2] == first.store.buckets.clock("b")
    first.kill()
    restart(device)
    device.sync()
    assert device.store.buckets.get("b").digest() == second.store.buckets.get("b").digest()


@pytest.mark.parametrize("limit", [2**26, 20_000], ids=["in memory", "beyond transfer_bytes_max"])
@pytest.mark.parametrize("upload", [False, True], ids=["download", "upload"])
def test_a_large_delta_resumes_after_both_ends_restart_and_brings_only_what_changed(upload: bool, limit: int) -> None:
    fleet = Fleet(part_bytes=PAGE, transfer_bytes_max=limit)
    server = fleet.servers[0]
    fill(server, "b", ROWS, "m old")
    device = fleet.device("d", transfer_bytes_max=limit, part_bytes=PAGE)
    fleet.run(2)
    sender, receiver = (device, server) if upload else (server, device)
    fleet.disconnect(device)
    fill(sender, "b", ROWS // 2, "a new")
    fill(sender, "b", ROWS // 2, "z new")
    write(sender, "b", increment, "c", 1)
    write(receiver, "b", increment, "c", 10)
    since = len(fleet.sent)
    fleet.heal()
    run_until_sent(fleet, sender, since, 2 * ROWS // 3)
    assert total(receiver, "b") == 10, "no row is visible before the last page"
    write(sender, "b", increment, "c", 100)
    restart(server, device)
    device.sync()
    assert fleet.agree("b", device) and total(receiver, "b") == 111
    assert rows_sent(fleet, sender, since) < ROWS + 40
    assert receiver.store.staging.names() == []
    assert any(map(should_compress, fleet.parts(sender, since)))


def test_rows_that_change_between_pages_end_in_their_latest_state() -> None:
    fleet = Fleet(part_bytes=PAGE)
    device, server = fleet.device("d"), fleet.servers[0]
    write(device, "b", add, "s", "old")
    device.sync()
    fleet.disconnect(device)
    write(device, "b", increment, "c", 5)
    write(device, "b", add, "s", "staged")
    fill(device, "b", ROWS, "z")
    since = len(fleet.sent)
    fleet.heal()
    run_until_sent(fleet, device, since, ROWS // 3)
    write(device, "b", remove, "s", "staged")
    write(device, "b", reset, "c")
    fill(device, "b", ROWS, "y")
    device.sync()
    assert (elements(server, "b"), total(server, "b")) == (["old"], 0) and fleet.agree("b", device)


@pytest.mark.long
def test_pages_staged_before_a_replay_are_not_used() -> None:
    fleet = Fleet(part_bytes=PAGE)
    device, server = fleet.device("d"), fleet.servers[0]
    write(device, "b", increment, "c", 10)
    device.sync()
    fleet.disconnect(device)
    write(device, "b", increment, "c", 3)
    fill(device, "b", ROWS, "z")
    since = len(fleet.sent)
    fleet.heal()
    run_until_sent(fleet, device, since, ROWS // 3)
    fleet.disconnect(device)
    write(server, "b", reset, "c")
    server.store.gc.collect("b", server.store.buckets.clock("b"), 2**63)  # as after a lease that another server ended
    assert server.store.spool.names() == [("b", "d")]
    fleet.heal()
    device.sync()
    assert total(server, "b") == 3 and fleet.agree("b", device)


def test_a_partial_upload_is_dropped_with_its_lease() -> None:
    fleet = Fleet(part_bytes=PAGE)
    device, server = fleet.device("d", lease=10.0), fleet.servers[0]
    fill(device, "b", ROWS)
    run_until_sent(fleet, device, 0, ROWS // 2)
    device.kill()
    fleet.run(5)
    assert server.store.spool.names() == [("b", "d")] and server.store.buckets.names() == []
    fleet.until(lambda: not server.store.staging.names(), 10)


@pytest.mark.long
def test_a_transfer_ends_under_steady_writes() -> None:
    fleet = Fleet(part_bytes=PAGE)
    server = fleet.servers[0]
    fill(server, "b", ROWS)
    device = fleet.device("d", wait=False)
    for turn in range(100):
        fleet.at(turn * 0.002, lambda turn=turn: fill(server, "b", 25, f"{turn % 7} "))  # type: ignore[misc]
    fleet.run(0.19)
    assert device.engine.access("b") == "held"
    fleet.until(lambda: fleet.agree("b", device))


def test_an_upload_does_not_echo_what_the_server_sends_meanwhile() -> None:
    fleet = Fleet(part_bytes=PAGE)
    device, server = fleet.device("d", part_bytes=PAGE), fleet.servers[0]
    write(server, "b", add, "s", 1)
    device.sync()
    fleet.rate = 100_000
    fill(device, "b", ROWS)
    for turn in range(20):
        fleet.at(turn * 0.05, lambda turn=turn: fill(server, "b", 10, f"{turn} "))  # type: ignore[misc]
    fleet.run(1)
    fleet.until(lambda: fleet.agree("b", device))
    assert rows_sent(fleet, device, 0) == ROWS


def test_a_row_larger_than_a_chunk_is_sent_in_fragments() -> None:
    limits = ClusterSettings(value_bytes_max=2000, batch_bytes_max=4000, part_bytes_max=5000)
    fleet = Fleet(cluster=limits, part_bytes=PAGE)
    devices = [fleet.device(f"d{number}", cluster=limits, part_bytes=PAGE) for number in range(4)]
    for number, device in enumerate(devices):
        write(device, "b", set_values, "v", str(number) * 1900)
    fleet.until(lambda: len(fleet.servers[0].store.buckets.clock("b")) == 4 and fleet.agree("b", *devices))
    assert any(part.rows.images and not part.rows.count for part in fleet.parts(fleet.servers[0]))


@pytest.mark.parametrize("upload", [False, True], ids=["download", "upload"])
def test_buckets_go_in_order_of_priority(upload: bool) -> None:
    fleet = Fleet(part_bytes=PAGE)
    server = fleet.servers[0]
    for bucket in ("a", "small", "orders", "orders-old", "z"):
        write(server, bucket, add, "s", 1)
    device = fleet.device("d", bucket_priorities={"z": 10, "orders*": 5, "orders-old": -1, "small": 1})
    sender = device if upload else server
    fleet.disconnect(device)
    for bucket in ("a", "small", "orders", "orders-old", "z"):
        fill(sender, bucket, 1 if bucket == "small" else 200)
    since = len(fleet.sent)
    fleet.heal()
    device.sync()
    order = [part.bucket for part in fleet.parts(sender, since) if part.rows.count]
    assert order == sorted(order, key=["z", "orders", "small", "a", "orders-old"].index) and len(set(order)) == 5


def test_a_copied_bucket_is_usable_while_others_load() -> None:
    fleet = Fleet(part_bytes=PAGE)
    write(fleet.servers[0], "urgent", add, "s", 1)
    fill(fleet.servers[0], "bulk", ROWS)
    fleet.rate = 50_000
    device = fleet.device("d", wait=False, bucket_priorities={"urgent": 1})
    fleet.until(lambda: device.engine.access("urgent") == "held")
    assert device.engine.access("bulk") == "loading" and device.engine.synced_at("bulk") is None
    fleet.until(lambda: device.engine.loaded)
    assert fleet.agree("bulk", device)


@pytest.mark.long
def test_a_slow_link_gets_no_row_twice_and_a_short_queue() -> None:
    fleet = Fleet()
    server = fleet.servers[0]
    device = fleet.device("d")
    fleet.rate = 8000
    for turn in range(20):
        fill(server, "b", 100, f"{turn} ")
        fleet.run(0.1)
    fleet.until(lambda: fleet.agree("b", device), 120)
    assert rows_sent(fleet, server, 0) < 2200 and fleet.most_queued < 150_000 and device.count("peer_down") == 0


@pytest.mark.parametrize("kind", [m.Part, m.EdgeFetch, m.EdgeReport], ids=lambda kind: kind.__name__)
def test_lost_messages_are_made_up_for_on_the_same_link(kind: type[m.Message]) -> None:
    fleet = Fleet(part_bytes=PAGE)
    device, server = fleet.device("d"), fleet.servers[0]
    seen = []

    def every_third(sender: str, receiver: str, message: m.Message) -> bool:
        seen.extend([message] if isinstance(message, kind) else [])
        return isinstance(message, kind) and len(seen) % 3 == 1

    fleet.lose = every_third
    for node in (device, server) * 3:
        fill(node, "b", 40, node.name)
        write(node, "b", increment, "c", 1)
        fleet.run(0.5)
    fleet.until(lambda: fleet.agree("b", device) and not device.engine.pending())
    assert total(device, "b") == 6 and device.count("peer_down") == 0


@pytest.mark.long
def test_a_device_that_keeps_writing_gets_a_delta_that_takes_long_to_read(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet(part_bytes=PAGE)
    server = fleet.servers[0]
    write(server, "b", increment, "c", 1)
    device = fleet.device("d", part_bytes=PAGE)
    fleet.disconnect(device)
    fill(server, "b", ROWS)
    write(server, "b", add, "s", "news")
    read_sorted = server.store.deltas.read_sorted

    def read_slowly(*arguments: Any) -> Any:
        """It outlasts several repeats of the fetch."""
        ends = fleet.now + 3
        while fleet.now < ends:
            yield
        return (yield from read_sorted(*arguments))

    monkeypatch.setattr(server.store.deltas, "read_sorted", read_slowly)
    monkeypatch.setattr("crdtsync.replication.edge.reads.SLICE_PAUSE", 0.05)
    fleet.heal()
    for _ in range(150):
        write(device, "b", increment, "c", 1)
        fleet.run(0.2)
    assert device.engine.ctx.counters["transfer_timeouts"] > 1
    assert elements(device, "b") == ["news"]
