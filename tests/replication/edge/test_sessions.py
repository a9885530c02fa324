"""A device and its server exchange changes, and the device knows what is pending and how stale it is."""

from __future__ import annotations

import pytest

from crdtsync.errors import ConfigError, MembershipMisuse
from crdtsync.replication import messages as m
from crdtsync.replication.edge.holdings import FILE
from tests.replication.edge.fleet import Fleet, elements, fill, total, write
from tests.storage.helpers import add, element, increment, remove


def test_a_device_lists_the_keys_that_no_server_has() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    for key in ("sent", "deleted"):
        write(device, "b", add, key, 1)
    write(fleet.servers[0], "b", add, "theirs", 1)
    device.sync()
    fleet.disconnect(device)
    write(device, "b", remove, "deleted", 1)
    write(device, "b", increment, "counted", 1)
    device.kill()
    device.start()
    write(device, "b", increment, "counted", 1)
    assert (device.engine.unsent("b"), device.engine.unsent("other")) == (["counted", "deleted"], [])
    fleet.heal()
    device.sync()
    assert device.engine.unsent("b") == []


def test_a_server_shows_that_a_linked_device_has_changed_its_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet()
    device, status = fleet.device("d"), fleet.servers[0].engine.status
    assert abs(status()["edges"]["nodes"]["d"]["skew"]) < 1
    tick = device.engine.tick
    monkeypatch.setattr(device.engine, "tick", lambda now, wall_ms: tick(now, wall_ms + 3_600_000))
    fleet.until(lambda: status()["edges"]["nodes"]["d"]["skew"] > 3599)


def test_a_lone_server_founds_a_cluster_for_its_first_device() -> None:
    fleet = Fleet()
    server = fleet.servers[0]
    write(server, "b", add, "s", "before")
    device = fleet.device("d", wait=False)
    assert device.engine.access("b") == "loading" and not device.engine.loaded and not device.engine.online
    device.sync()
    assert device.engine.loaded and device.engine.online and elements(device, "b") == ["before"]
    assert device.store.identity.cluster() == server.store.identity.cluster() != 0
    assert list(server.store.identity.members()) == ["s0"] and not server.engine.status()["peers"]


def test_writes_reach_other_servers_and_their_devices_by_pushes() -> None:
    fleet = Fleet(2)
    one, two = fleet.device("one"), fleet.device("two", at=1)
    write(one, "b", increment, "c", 1)
    fleet.until(lambda: total(two, "b") == 1)
    fleet.run(2)
    fetches = two.engine.ctx.counters["edge_fetches"]
    for node in (one, two, *fleet.servers):
        write(node, "b", increment, "c", 10)
        fleet.run(0.2)
    assert total(one, "b") == 41 and fleet.agree("b", one, two)
    assert two.engine.ctx.counters["edge_fetches"] == fetches and one.engine.pending() == 0


def test_a_device_gets_only_its_buckets_and_never_a_reserved_one() -> None:
    fleet = Fleet()
    for bucket in ("catalog", "store-1", "store-17a", "~crdtsync-access"):
        write(fleet.servers[0], bucket, add, "s", 1)
    some, every = fleet.device("some", buckets=("catalog", "store-17*")), fleet.device("every")
    assert some.store.buckets.names() == ["catalog", "store-17a"]
    assert every.store.buckets.names() == ["catalog", "store-1", "store-17a"]
    assert [some.engine.access(bucket) for bucket in ("store-1", "store-17new")] == ["absent", "held"]
    assert every.engine.access("~crdtsync-access") == "absent"


@pytest.mark.long
def test_pending_and_staleness_survive_restarts() -> None:
    fleet = Fleet()
    write(fleet.servers[0], "b", add, "s", "theirs")
    device = fleet.device("d")
    write(device, "b", increment, "c", 1)
    device.sync()
    synced = device.engine.synced_at("b")
    assert synced == pytest.approx(fleet.wall_ms(), abs=100)
    fleet.disconnect(device)
    for expected in (1, 2, 3):
        fleet.run(100)
        write(device, "b", increment, "c", 1)
        device.store.flush()
        device.kill()
        device.start()
        assert (device.engine.pending(), device.engine.pending("b"), device.engine.pending("x")) == (expected,) * 2 + (
            0,
        )
        assert device.engine.synced_at("b") == synced and device.engine.access("b") == "held"
    fleet.heal()
    device.sync()
    assert device.engine.pending() == 0 and total(fleet.servers[0], "b") == 4


@pytest.mark.long
def test_an_idle_device_stays_fresh_with_little_traffic() -> None:
    fleet = Fleet()
    for number in range(20):
        write(fleet.servers[0], f"b{number}", add, "s", 1)
    device = fleet.device("d")
    fleet.run(3)
    since = len(fleet.sent)
    fleet.run(60)
    assert fleet.traffic(device, since) < 1000 and device.count("peer_down") == 0
    assert fleet.wall_ms() - device.engine.synced_at("b7") < 7000


def test_only_durable_state_is_sent() -> None:
    fleet = Fleet()
    device, server = fleet.device("d"), fleet.servers[0]
    fleet._flush = lambda node, boots: None  # type: ignore[method-assign]
    checked = []

    def check(sender: str, receiver: str, message: m.Message) -> bool:
        if isinstance(message, m.Part):
            checked.append(fleet.nodes[sender].store.buckets.synced_clock("b") == message.target)
        return False

    fleet.lose = check
    for node in (device, server, device, server):
        write(node, "b", increment, "c", 1)
        fleet.run(1)
    assert checked == [True] * 4


def test_a_round_waits_for_both_directions() -> None:
    fleet = Fleet(part_bytes=4096)
    device, server = fleet.device("d"), fleet.servers[0]
    fleet.disconnect(device)
    fill(server, "down", 100)
    fill(device, "up", 100)
    fleet.run(30)
    assert device.engine.sync_progress()["buckets_left"] == ["up"]
    fleet.heal()
    device.sync(seconds=2)
    progress = device.engine.sync_progress()
    assert fleet.agree("down", device) and server.store.buckets.synced_clock("up") == device.store.buckets.clock("up")
    assert (progress["rows_sent"], progress["rows_received"], progress["buckets_left"]) == (100, 100, [])


def test_a_device_fails_over_and_ends_its_lease_on_the_previous_server() -> None:
    fleet = Fleet(2)
    device, (first, second) = fleet.device("d"), fleet.servers
    fleet.run(2)
    first.kill()
    write(device, "b", increment, "c", 5)
    fleet.until(lambda: total(second, "b") == 5, 10)
    assert device.engine.reachable() == ["s1"]
    first.start()
    assert list(first.engine.edges.leases.table) == ["d"]
    fleet.until(lambda: not first.engine.edges.leases.table, 90)
    assert device.engine.reachable() == ["s1"] and fleet.agree("b", device)


def test_a_restarted_device_knows_servers_that_are_not_in_its_settings() -> None:
    fleet = Fleet(2)
    device = fleet.device("d")
    device.kill()
    fleet.servers[0].kill()
    device.start()
    device.sync()
    assert device.engine.reachable() == ["s1"]


def test_a_device_that_kept_only_its_side_file_loads_its_buckets_again() -> None:
    fleet = Fleet()
    write(fleet.servers[0], "b", add, "s", "theirs")
    device = fleet.device("d")
    device.sync()
    emptied = fleet.device("e", wait=False)
    emptied.store.core.disk.write(FILE, device.store.core.disk.read(FILE))
    emptied.kill()
    emptied.start()
    assert emptied.engine.access("b") == "loading" and emptied.engine.synced_at("b") is None
    emptied.sync()
    assert emptied.engine.access("b") == "held" and fleet.agree("b", device, emptied)


def test_a_silent_link_is_replaced() -> None:
    fleet = Fleet(2)
    device = fleet.device("d")
    fleet.lose = lambda sender, receiver, message: {sender, receiver} == {"d", "s0"}
    fleet.until(lambda: device.engine.reachable() == ["s1"] and not fleet.servers[0].engine.edges.devices, 40)
    assert device.engine.ctx.counters["peers_suspected"] + device.count("peer_down") >= 1


def test_attempts_back_off_with_jitter() -> None:
    fleet = Fleet()
    fleet.servers[0].kill()
    devices = [fleet.device(f"d{number}", wait=False, reconnect_max=10.0) for number in range(4)]
    fleet.run(300)
    attempts = [len(device.dialled) for device in devices]
    assert all(35 <= count <= 70 for count in attempts)
    assert len({device.engine.uplinks.due() for device in devices}) == 4


def test_leave_hands_over_and_ends_the_lease() -> None:
    fleet = Fleet()
    device, server = fleet.device("d"), fleet.servers[0]
    fleet.disconnect(device)
    write(device, "b", increment, "c", 3)
    device.leave()
    fleet.run(10)
    assert device.engine.state == "leaving" and not device.engine.writable
    fleet.heal()
    fleet.until(lambda: device.engine.state == "left")
    assert total(server, "b") == 3 and server.engine.status()["edges"]["leased"] == 0
    with pytest.raises(MembershipMisuse, match="left"):
        device.leave()


def test_leave_with_nothing_pending_does_not_wait_for_an_unreachable_server() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    fleet.disconnect(device)
    device.leave()
    fleet.until(lambda: device.engine.state == "left", 1)
    assert list(fleet.servers[0].engine.edges.leases.table) == ["d"]


def test_a_dropped_bucket_stays_until_nothing_of_it_is_pending() -> None:
    fleet = Fleet()
    server = fleet.servers[0]
    write(server, "new", add, "s", 1)
    device = fleet.device("d", buckets=("old",))
    fleet.disconnect(device)
    write(device, "old", increment, "c", 2)
    device.set_buckets("new")
    fleet.run(5)
    assert (device.engine.access("old"), device.engine.access("new")) == ("dropping", "loading")
    device.kill()
    device.start(buckets=("new",))
    fleet.heal()
    fleet.until(lambda: device.engine.access("old") == "absent")
    device.sync()
    assert total(server, "old") == 2 and device.store.buckets.names() == ["new"]
    assert server.engine.status()["edges"]["nodes"]["d"]["buckets"] == ["new"]
    device.set_buckets("new", "old")
    assert device.engine.access("old") == "loading"
    device.sync()
    write(device, "old", increment, "c", 1)
    device.sync()
    assert total(server, "old") == total(device, "old") == 3


def test_force_drops_pending_changes_and_bad_patterns_change_nothing() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    fleet.disconnect(device)
    write(device, "b", increment, "c", 2)
    for patterns in (("a*b",), ("~crdtsync-access",)):
        with pytest.raises(ConfigError):
            device.set_buckets(*patterns, force=True)
    assert device.engine.pending() == 1
    device.set_buckets("other", force=True)
    assert device.engine.pending() == 0 and device.engine.access("b") == "absent"


def test_the_status_has_the_keys_of_a_members() -> None:
    fleet = Fleet(2)
    device = fleet.device("d", lease=60.0)
    write(device, "b", add, "s", 1)
    device.sync()
    ours, theirs = device.engine.status(), fleet.servers[0].engine.status()
    assert theirs.keys() - ours.keys() <= {"edges", "retirement", "placement"}
    assert ours["peers"]["s0"].keys() == theirs["peers"]["s1"].keys()
    assert ours["edge"]["lease"] == theirs["edges"]["nodes"]["d"]["expires_in"] == 60
    assert ours["edge"]["buckets"]["b"]["pending"] == 0


def test_clock_skew_is_that_of_the_least_delayed_report() -> None:
    fleet = Fleet()
    fleet.rate = 1000
    device = fleet.device("d")
    fleet.run(6)
    assert abs(device.engine.status()["peers"]["s0"]["skew"]) < 0.1
    receive = device.engine.receive
    device.engine.receive = lambda link, message, now, wall_ms: receive(link, message, now, wall_ms - 100_000)
    fleet.run(12)
    assert device.engine.status()["peers"]["s0"]["skew_alarm"] and device.count("skew") == 1


@pytest.mark.long
def test_a_servers_traffic_per_device_does_not_grow_with_their_number() -> None:
    def per_device(count: int) -> float:
        fleet = Fleet()
        server = fleet.servers[0]
        write(server, "catalog", add, "s", 0)
        devices = [fleet.device(f"d{n:02}", buckets=("catalog", f"own{n:02}")) for n in range(count)]
        since, reads = len(fleet.sent), []
        read = server.store.deltas.read
        server.store.deltas.read = lambda *given: reads.append(given[0]) or read(*given)  # type: ignore[method-assign,func-returns-value]
        for turn in range(1, 4):
            write(server, "catalog", add, "s", turn)
            for number, device in enumerate(devices):
                write(device, f"own{number:02}", increment, "c", 1)
            fleet.run(3)
        assert fleet.agree("catalog", *devices) and reads == ["catalog"] * 3
        return fleet.traffic(server, since) / count

    assert per_device(12) < 1.1 * per_device(3)


def test_a_device_learns_of_a_repair_that_began_and_ended_between_two_sweeps() -> None:
    fleet = Fleet(2)
    device, server = fleet.device("d"), fleet.servers[0]
    write(device, "default", add, "s", "corrupt")
    device.sync()
    fleet.run(5)
    server.engine.edges.sweep_at = fleet.now + 5
    fleet.lose = lambda one, two, message: isinstance(message, m.RepairReply)
    server.damage_row(element("s", "corrupt"))
    write(device, "default", add, "s", "later")
    fleet.run(0.5)
    fleet.lose = lambda one, two, message: False
    server.engine.edges.sweep_at = fleet.now + 60
    fleet.until(lambda: not server.store.buckets.damaged("default"), 30.0)
    server.engine.edges.sweep_at = fleet.now
    fleet.until(lambda: elements(server, "default") == ["corrupt", "later"], 10.0)
