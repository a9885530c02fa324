"""A lease holds back garbage collection on every server. Without one, a device replays its writes exactly once."""

from __future__ import annotations

import pytest

from crdtsync.cli import placement_report
from crdtsync.config import ClusterSettings
from crdtsync.errors import DiskFull
from crdtsync.replication import messages as m
from crdtsync.replication.edge import leases
from tests.replication.edge.fleet import Device, Fleet, elements, fill, tombstones, total, write
from tests.storage.helpers import add, element, increment, remove, reset, set_register


def offline_device(fleet: Fleet, **settings: object) -> Device:
    """Return a device that is cut off, while the last server removes an element that the device has."""
    device = fleet.device("d", **settings)  # type: ignore[arg-type]
    write(device, "b", add, "s", "removed")
    write(device, "b", increment, "c", 10)
    device.sync()
    fleet.run(3)
    fleet.disconnect(device)
    write(fleet.servers[-1], "b", remove, "s", "removed")
    return device


@pytest.mark.long
def test_a_lease_holds_tombstones_on_all_servers_until_the_device_has_them() -> None:
    fleet = Fleet(3)
    device = offline_device(fleet)
    write(device, "b", add, "s", "offline")
    fleet.run(40)
    assert [tombstones(server, "b") for server in fleet.servers] == [1, 1, 1]
    assert fleet.servers[0].engine.status()["edges"]["nodes"]["d"]["delays_collection"] == ["b"]
    fleet.heal()
    fleet.until(lambda: not any(tombstones(node, "b") for node in fleet.up()) and fleet.agree("b", device))
    assert elements(device, "b") == ["offline"] and device.count("replayed") == 0


def test_what_a_device_cannot_decide_is_held_and_shown_by_its_server() -> None:
    fleet = Fleet(1)
    [server] = fleet.servers
    device = offline_device(fleet, lease=2.0)
    device.store.replay.forget("b")  # as after corruption, it cannot tell which increments it has sent
    write(device, "b", increment, "c", 3)
    write(server, "b", reset, "c")
    fleet.until(lambda: not tombstones(server, "b"))
    fleet.heal()
    device.sync()

    def warned() -> list[str]:
        placement = {"under_replicated": {}, "lost": {}, "setting_problem": ""}
        status = {"placement": placement, "edge": None, "edges": server.engine.status()["edges"]}
        return list(placement_report.warnings(status))

    assert total(server, "b") == 0 and "edge node d holds writes back" in warned()[0]
    fleet.run(1)
    server.kill()
    server.start()
    assert warned(), "the lease keeps it"
    disk = device.store.core.disk
    disk.remove(*(name for name in disk.list() if name.startswith("rescue-")))
    fleet.until(lambda: not warned())


def test_a_lease_counts_in_relayed_heartbeats() -> None:
    fleet = Fleet(3)
    fleet.cut("s0", "s2")
    device = fleet.device("d")
    fleet.disconnect(device)
    write(fleet.servers[2], "b", add, "s", 1)
    write(fleet.servers[2], "b", remove, "s", 1)
    fleet.run(40)
    assert tombstones(fleet.servers[2], "b") == 1
    fleet.cuts.discard(frozenset(("d", "s0")))
    fleet.until(lambda: tombstones(fleet.servers[2], "b") == 0)
    assert device.count("replayed") == 0


def test_the_durable_vector_of_a_pull_does_not_pass_over_a_lease() -> None:
    fleet = Fleet(2)
    first, second = fleet.servers
    offline_device(fleet)
    fleet.lose = lambda sender, receiver, message: isinstance(message, m.Part) and message.push
    fleet.run(5)
    write(first, "b", add, "s", "pulled")
    fleet.until(lambda: elements(second, "b") == ["pulled"])
    fleet.run(5)
    assert tombstones(second, "b") == 1


def test_a_lease_survives_a_restart_of_its_server_and_then_expires() -> None:
    fleet = Fleet(2)
    first = fleet.servers[0]
    offline_device(fleet, lease=30.0)
    fleet.run(10)
    first.kill()
    first.start()
    fleet.run(15)
    assert tombstones(first, "b") == 1
    fleet.until(lambda: not any(tombstones(server, "b") for server in fleet.servers), 15)
    assert first.engine.status()["edges"]["nodes"] == {} and first.engine.edges.due() == float("inf")
    first.kill()
    first.start()
    assert not first.engine.edges.leases.table


def test_a_lease_does_not_expire_while_the_device_is_linked() -> None:
    fleet = Fleet()
    fleet.device("d", lease=2.0)
    fleet.run(30)
    assert fleet.servers[0].engine.status()["edges"]["nodes"]["d"]["expires_in"] == 2


def test_a_linked_device_that_takes_nothing_delays_collection_only_for_its_lease(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def full(*arguments: object) -> None:
        raise DiskFull("No room.")

    monkeypatch.setattr(leases, "STUCK_AFTER_MIN", 1.0)
    fleet = Fleet()
    device, server = offline_device(fleet, lease=20.0), fleet.servers[0]
    with monkeypatch.context() as patch:
        patch.setattr(device.store.applier, "decode", full)
        fleet.heal()
        fleet.run(15)
        assert tombstones(server, "b") == 1 and device.engine.sync_progress()["blocked"] == {"b": "No room."}
        fleet.until(lambda: tombstones(server, "b") == 0, 10)
    device.sync()
    assert fleet.agree("b", device) and device.engine.sync_progress()["blocked"] == {}


def test_the_time_for_which_a_server_was_suspended_is_not_held_against_a_linked_device() -> None:
    fleet = Fleet(1)
    fleet.device("d", lease=20.0).sync()
    server = fleet.servers[0]
    write(server, "b", add, "s", "unsent")
    server.store.flush()
    table = server.engine.ctx.replica.leases
    assert table.limit("b", server.store.buckets.synced_clock("b")) is not None
    woken = fleet.now + 2 * leases.STUCK_AFTER_MIN
    assert table.note_stuck(fleet.now) == table.note_stuck(woken) == []
    assert ("d", "b") in [pair for second in range(3600) for pair in table.note_stuck(woken + second)]


def test_a_lease_keeps_its_length_when_the_servers_clock_jumps_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet(1)
    offline_device(fleet, lease=60.0)
    server = fleet.servers[0]
    fleet.run(30)
    monkeypatch.setattr("tests.replication.cluster.WALL_START", fleet.wall_ms() + 86_400_000)
    fleet.run(20)
    assert tombstones(server, "b") == 1
    fleet.until(lambda: tombstones(server, "b") == 0, 25)


@pytest.mark.parametrize(
    ("server", "device", "seconds"),
    [
        ({}, {}, 30 * 86_400),
        ({"cluster": ClusterSettings(evict_after=600)}, {}, 600),
        ({"cluster": ClusterSettings(evict_after=600)}, {"lease": 5.0}, 5),
        ({"edge_lease_max": 100.0}, {"lease": 500.0}, 100),
    ],
)
def test_the_length_of_a_lease(server: dict[str, object], device: dict[str, object], seconds: int) -> None:
    assert Fleet(1, **server).device("d", **device).engine.status()["edge"]["lease"] == seconds  # type: ignore[arg-type]


@pytest.mark.parametrize("rows", [0, 300], ids=["one reply", "pages"])
def test_after_its_lease_a_device_replays_its_writes_once(rows: int) -> None:
    fleet = Fleet(2, part_bytes=8192)
    device = offline_device(fleet, lease=5.0)
    fill(fleet.servers[0], "b", rows)
    write(fleet.servers[1], "b", reset, "c")
    write(device, "b", increment, "c", 3)
    write(device, "b", add, "s", "offline")
    fleet.run(20)
    assert not any(tombstones(server, "b") for server in fleet.servers)
    fleet.heal()
    device.sync()
    fleet.until(lambda: fleet.agree("b", device))
    assert (total(device, "b"), elements(device, "b"), device.count("replayed")) == (3, ["offline"], 1)
    assert not any(server.engine.ctx.counters["starting_over"] for server in fleet.servers)


def test_a_device_with_a_corrupt_row_fetches_its_bucket_again() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    write(device, "default", add, "s", "corrupt")
    device.sync()
    fleet.disconnect(device)
    write(device, "default", add, "s", "unsent")
    device.damage_row(element("s", "corrupt"))
    fleet.heal()
    device.sync()
    assert elements(fleet.servers[0], "default") == ["corrupt", "unsent"] and fleet.agree("default", device)


def test_a_token_with_a_devices_unsent_events_is_not_lost() -> None:
    fleet = Fleet(2)
    device = offline_device(fleet, lease=20.0)
    write(device, "b", add, "s", "unsent")
    token = {"b": device.store.buckets.clock("b")}
    for expected, seconds in ((False, 3), (True, 20)):
        for server in fleet.servers:
            server.engine.lost(token)
        fleet.run(seconds)
        assert [server.engine.lost(token) for server in fleet.servers] == [expected] * 2


def test_the_actors_of_devices_that_come_and_go_are_retired() -> None:
    fleet = Fleet(2, retire_after=2)
    stays = fleet.device("stays")
    write(stays, "b", increment, "c", 1)
    for number in range(6):
        pod = fleet.device(f"pod{number}", at=number % 2, lease=2.0)
        write(pod, "b", increment, "c", 1)
        pod.sync()
        pod.kill()
    fleet.until(lambda: len(stays.store.buckets.clock("b")) <= 2 and fleet.agree("b", stays), 120)
    write(stays, "b", increment, "c", 1)
    stays.sync()
    assert total(fleet.servers[0], "b") == 8 and stays.count("replayed") == 0 and stays.engine.pending() == 0


def test_a_device_collects_a_deleted_register_whose_losing_write_it_never_sent() -> None:
    fleet = Fleet()
    device, server = fleet.device("d"), fleet.servers[0]
    write(server, "b", add, "s", 1)
    device.sync()
    fleet.lose = lambda sender, receiver, message: sender == "d" and isinstance(message, m.Part)
    write(device, "b", set_register, "r", "loses")
    fleet.run(0.1)
    write(server, "b", set_register, "r", None, True)
    fleet.until(lambda: tombstones(device, "b") == 1)
    fleet.lose = lambda sender, receiver, message: False
    fleet.until(lambda: not any(tombstones(node, "b") for node in fleet.up()))
    assert device.store.buckets.floor("b") == server.store.buckets.floor("b") and fleet.agree("b", device)
