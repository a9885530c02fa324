"""After every server has lost its recent state, the devices hand back their writes and deletions, exactly once."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from crdtsync.config import EdgeRole
from crdtsync.membership.clusters import restored_id
from crdtsync.membership.records import EVICTED, JOINING, MEMBER, MemberRecord
from crdtsync.replication import messages as m
from crdtsync.replication.edge.succession import EVICTED_PATIENCE
from tests.replication.cluster import Node
from tests.replication.edge.fleet import Device, Fleet, elements, fill, tombstones, total, write
from tests.storage.helpers import add, increment, remove, reset

pytestmark = pytest.mark.long


def snapshot(fleet: Fleet) -> list[Node]:
    """Return stopped copies of all servers."""
    for server in fleet.servers:
        server.store.flush()
    return [fleet.copy(server.machine, f"{server.name} {len(fleet.nodes)}") for server in fleet.servers]


def roll_back(fleet: Fleet, copies: list[Node]) -> None:
    for server, copy in zip(fleet.servers, copies, strict=True):
        server.kill()
        copy.address, copy.stays = server.address, True
    fleet.servers = copies
    for copy in copies:
        copy.start()


def restore(fleet: Fleet, copy: Node) -> None:
    """Replace the only server by a new cluster, as `backup.restore` makes it."""
    roll_back(fleet, [copy])
    identity = copy.store.identity
    identity.follow(restored_id(identity.cluster(), 2 * len(fleet.nodes)))
    identity.put_members([MemberRecord(node=copy.name, epoch=1, state=MEMBER, start=identity.start)])
    copy.store.flush()
    copy.kill()
    copy.start()


def collected(fleet: Fleet, *nodes: Node) -> None:
    fleet.until(lambda: fleet.agree("b", *nodes) and not any(tombstones(n, "b") for n in (*fleet.servers, *nodes)), 120)


def assert_exact(fleet: Fleet, devices: list[Device], members: list[Any], count: int) -> None:
    fleet.heal()
    collected(fleet, *devices)
    assert (elements(fleet.servers[0], "b"), total(fleet.servers[0], "b")) == (members, count)
    assert not any(event == "rescued" for node in fleet.up() for event, _ in node.events)
    assert not any(details.get("state") == "starting_over" for node in fleet.servers for _, details in node.events)
    fleet.until(lambda: not any(device.engine.pending() for device in devices))


@pytest.mark.parametrize(("servers", "rows"), [(1, 0), (2, 0), (1, 400)], ids=["one server", "two", "in pages"])
def test_devices_hand_back_writes_and_deletions_after_a_rollback(servers: int, rows: int) -> None:
    fleet = Fleet(servers)
    one, two = fleet.device("one"), fleet.device("two", at=servers - 1)
    for element in ("kept", "deleted later"):
        write(one, "b", add, "s", element)
    write(one, "b", increment, "c", 1)
    collected(fleet, one, two)
    copies = snapshot(fleet)
    write(two, "b", remove, "s", "deleted later")
    write(two, "b", reset, "c")
    write(two, "b", increment, "c", 10)
    write(fleet.servers[0], "b", add, "s", "of the server")
    fill(one, "b", rows)
    collected(fleet, one, two)
    roll_back(fleet, copies)
    write(fleet.servers[0], "b", increment, "c", 100)
    write(one, "b", increment, "c", 1000)
    write(two, "b", add, "s", "unsent")
    assert_exact(fleet, [one, two], ["kept", "of the server", "unsent"], 1110)


@pytest.mark.parametrize("first", ["absent", "present"])
def test_a_deletion_holds_against_a_device_that_has_the_lost_row_only(first: str) -> None:
    fleet = Fleet()
    present, absent = fleet.device("present"), fleet.device("absent", lease=1.0)
    write(present, "b", add, "s", "kept")
    collected(fleet, present, absent)
    copies = snapshot(fleet)
    write(absent, "b", add, "s", "deleted")
    collected(fleet, present, absent)
    fleet.disconnect(absent)
    write(absent, "b", add, "s", "unsent")
    write(present, "b", remove, "s", "deleted")
    collected(fleet, present)
    earlier, later = (absent, present) if first == "absent" else (present, absent)
    fleet.heal()
    roll_back(fleet, copies)
    fleet.disconnect(later)
    fleet.until(lambda: fleet.agree("b", earlier))
    assert_exact(fleet, [present, absent], ["kept", "unsent"], 0)


def test_a_hand_back_is_made_again_if_the_server_gets_lost_rows_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet()
    present, absent = fleet.device("present"), fleet.device("absent", lease=1.0)
    write(absent, "b", increment, "c", 1)
    collected(fleet, present, absent)
    copies = snapshot(fleet)
    write(absent, "b", add, "s", "deleted")
    write(absent, "b", increment, "c", 10)
    collected(fleet, present, absent)
    fleet.disconnect(absent)
    write(present, "b", remove, "s", "deleted")
    write(present, "b", reset, "c")
    collected(fleet, present)
    roll_back(fleet, copies)
    fleet.disconnect(absent)
    send = fleet.send
    with monkeypatch.context() as patch:
        patch.setattr(fleet, "send", lambda by, link, it: (by is present and type(it) is m.Part) or send(by, link, it))
        fleet.until(lambda: present.count("replayed") == 1)
        present.kill()
    fleet.heal()
    fleet.until(lambda: elements(fleet.servers[0], "b") == ["deleted"])
    present.start()
    assert_exact(fleet, [present, absent], [], 0)


def test_pages_that_were_staged_before_the_snapshot_bring_no_deleted_row_back() -> None:
    fleet = Fleet()
    (server,) = fleet.servers
    device = fleet.device("d")
    write(device, "b", add, "s", "kept")
    collected(fleet, device)
    fleet.disconnect(device)
    write(device, "b", add, "s", "deleted")
    fill(device, "b", 1000, prefix="z")
    fleet.heal()
    copies: list[Node] = []
    stage = server.store.spool.add

    def stage_and_snapshot(*page: Any) -> None:
        stage(*page)
        copies.extend([] if copies else snapshot(fleet))

    server.store.spool.add = stage_and_snapshot  # type: ignore[method-assign,assignment]
    collected(fleet, device)
    write(device, "b", remove, "s", "deleted")
    collected(fleet, device)
    roll_back(fleet, copies)
    assert fleet.servers[0].store.spool.cursor("b", "d") is not None
    assert_exact(fleet, [device], ["kept"], 0)


def test_only_the_increments_after_a_lost_reset_count() -> None:
    fleet = Fleet()
    present, absent = fleet.device("present"), fleet.device("absent", lease=1.0)
    write(absent, "b", increment, "c", 1)
    collected(fleet, present, absent)
    copies = snapshot(fleet)
    write(absent, "b", increment, "c", 10)
    collected(fleet, present, absent)
    fleet.disconnect(absent)
    write(absent, "b", increment, "c", 100)
    write(present, "b", reset, "c")
    collected(fleet, present)
    for device in (present, absent):
        device.kill()
    roll_back(fleet, copies)
    fleet.servers[0].engine.edges.leases.grant("other", fleet.servers[0].engine.edges.leases.table["present"])
    present.start()
    fleet.until(lambda: fleet.agree("b", present))
    absent.start()
    fleet.heal()
    fleet.until(lambda: fleet.agree("b", present, absent))
    assert total(fleet.servers[0], "b") == 100


@pytest.mark.parametrize("writer", ["device", "server"])
def test_a_lost_increment_brings_back_nothing_that_the_rolled_back_server_has_reset(writer: str) -> None:
    fleet = Fleet()
    device = fleet.device("d", lease=1.0)
    node = device if writer == "device" else fleet.servers[0]
    write(node, "b", increment, "c", 1)
    write(node, "b", reset, "c")
    write(node, "b", increment, "c", 10)
    collected(fleet, device)
    copies = snapshot(fleet)
    for amount in (100, 1000):
        write(node, "b", increment, "c", amount)
        device.sync()
    device.kill()
    roll_back(fleet, copies)
    write(fleet.servers[0], "b", reset, "c")
    collected(fleet)
    device.start()
    collected(fleet, device)
    assert total(fleet.servers[0], "b") == 0 and device.count("rescued") == 1


def test_a_server_in_a_partial_mesh_dials_the_members_that_it_must_ask() -> None:
    fleet = Fleet(7, full_mesh_max=1, fan_out=1)
    fleet.run(3)
    copies = snapshot(fleet)
    device = fleet.device("d", at=3)
    for operation, element in ((add, "kept"), (add, "deleted"), (remove, "deleted")):
        write(device, "b", operation, "s", element)
    collected(fleet, device)
    device.kill()
    roll_back(fleet, copies)
    fleet.run(3)
    sparse = min(fleet.servers, key=lambda server: len(server.engine.reachable()))
    assert len(sparse.engine.reachable()) < 6
    for server in fleet.servers:
        if server is not sparse:
            fleet.cut(device.machine, server.machine)
    device.start()
    fleet.until(lambda: elements(sparse, "b") == ["kept"])


def test_a_device_follows_restores_and_never_goes_back() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    write(device, "b", add, "s", "deleted")
    device.sync()
    original, first, second = (snapshot(fleet)[0] for _ in range(3))
    write(device, "b", remove, "s", "deleted")
    for count, copy in enumerate((first, second), 1):
        write(device, "b", increment, "c", 1)
        collected(fleet, device)
        restore(fleet, copy)
        assert_exact(fleet, [device], [], count)
    roll_back(fleet, [original])
    fleet.until(lambda: device.engine.refusal is not None)
    assert device.engine.refusal["code"] == "cluster" and not device.engine.online


def test_a_device_refuses_a_restored_cluster_of_another_family() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    (other,) = snapshot(fleet)
    roll_back(fleet, [other])
    other.store.identity.follow(restored_id(other.store.identity.cluster() ^ 1 << 40, 2))
    other.store.identity.put_members([MemberRecord(node=other.name, epoch=1, state=MEMBER)])
    fleet.until(lambda: device.engine.refusal is not None)
    assert device.engine.refusal["code"] == "cluster"


def test_a_device_uses_a_server_that_was_rolled_back_to_before_its_eviction() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    fleet.disconnect(device)
    device.kill()
    device.start()
    device.store.identity.put_members([MemberRecord(node="s0", epoch=1, state=EVICTED)])
    fleet.heal()
    fleet.run(EVICTED_PATIENCE / 2)
    assert not device.engine.online
    fleet.until(lambda: device.engine.online, EVICTED_PATIENCE)


@pytest.mark.parametrize(
    "changes",
    [{"state": EVICTED}, {"epoch": 2, "state": JOINING}, {"epoch": 2}, {"start": 2**50, "address": "127.0.0.1:1"}],
    ids=["evicted", "rejoining", "rejoined", "moved"],
)
def test_a_device_with_a_session_returns_to_another_server_that_was_rolled_back(changes: dict[str, Any]) -> None:
    fleet = Fleet(1, buckets=("a",))
    fleet.server(buckets=("b",))
    fleet.run(2)
    device = fleet.device("d")
    device.kill()
    device.start()
    lost = msgspec.structs.replace(device.store.identity.members()["s1"], **changes)
    device.store.identity.put_members([lost])
    write(device, "b", add, "s", "unsent")
    fleet.run(EVICTED_PATIENCE / 2)
    assert device.engine.reachable() == ["s0"]
    fleet.until(lambda: not device.engine.pending(), EVICTED_PATIENCE)
    assert elements(fleet.servers[1], "b") == ["unsent"]


def test_what_a_rolled_back_server_lacks_is_pending_again() -> None:
    fleet = Fleet(2)
    device = fleet.device("d")
    copies = snapshot(fleet)
    for operation in (add, remove):
        write(device, "b", operation, "gone", 1)
    write(device, "b", add, "s", "sent")
    collected(fleet, device)
    roll_back(fleet, copies)
    copies[1].kill()  # it might have the events, so nothing counts as lost
    fleet.until(lambda: device.engine.unsent("b") == ["s"])
    assert "a link to every member" in device.engine.sync_progress()["blocked"]["b"]
    copies[1].start()
    assert_exact(fleet, [device], ["sent"], 0)


@pytest.mark.parametrize("writer", ["device", "server"])
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "restarted"])
def test_a_device_that_leaves_first_hands_back_what_the_server_has_lost(writer: str, restarts: bool) -> None:
    fleet = Fleet()
    device = fleet.device("d")
    copies = snapshot(fleet)
    for operation, element in ((add, "kept"), (add, "deleted"), (remove, "deleted")):
        write(device if writer == "device" else fleet.servers[0], "b", operation, "s", element)
    collected(fleet, device)
    device.sync()
    roll_back(fleet, copies)
    if restarts:
        device.kill()
        device.start()
    assert not device.engine.pending()
    device.leave()
    fleet.until(lambda: device.engine.state == "left")
    assert elements(fleet.servers[0], "b") == ["kept"] and not fleet.servers[0].engine.edges.leases.table


def test_a_read_only_device_that_was_ahead_stops_delaying_collection() -> None:
    fleet = Fleet(2, edge_roles={"reader": EdgeRole(read=("b",))})
    writer, reader = fleet.device("writer"), fleet.device("reader", role="reader")
    write(writer, "b", add, "s", "deleted")
    collected(fleet, writer, reader)
    fleet.device("absent", lease=30.0).kill()  # its lease keeps the tombstone until the rollback
    copies = snapshot(fleet)
    write(writer, "b", remove, "s", "deleted")
    fleet.until(lambda: fleet.agree("b", writer, reader))
    writer.kill()
    roll_back(fleet, copies)
    server = fleet.servers[0]
    copies[1].kill()  # it might have the deletion, so the reader keeps its copy
    fleet.until(lambda: "reader" in server.engine.edges.named)
    fleet.run(2)
    writer.start()
    fleet.until(lambda: fleet.agree("b", writer, reader))
    copies[1].start()
    collected(fleet, writer, reader)
    assert elements(server, "b") == [] and not reader.count("replayed")


def test_a_read_only_device_replaces_its_copy_if_both_sides_have_collected_more() -> None:
    fleet = Fleet(edge_roles={"reader": EdgeRole(read=("b",))})
    write(fleet.servers[0], "b", add, "s", "kept")
    reader = fleet.device("reader", role="reader", lease=1.0)
    copies = snapshot(fleet)
    for operation in (add, remove):
        write(fleet.servers[0], "b", operation, "s", "lost")
    collected(fleet, reader)
    reader.kill()
    roll_back(fleet, copies)
    for operation in (add, remove):
        write(fleet.servers[0], "b", operation, "s", "later")
    collected(fleet)
    reader.start()
    reader.store.replay.begin("b", read_only=True)  # as when the server's horizon arrives before its verdict
    collected(fleet, reader)
    assert elements(reader, "b") == ["kept"]


@pytest.mark.parametrize("is_collected", [False, True])
def test_a_read_only_device_gives_up_lost_events_whose_writer_it_cannot_name(is_collected: bool) -> None:
    fleet = Fleet(edge_roles={"reader": EdgeRole(read=("b",))})
    write(fleet.servers[0], "b", add, "s", "kept")
    reader = fleet.device("reader", role="reader")
    copies = snapshot(fleet)
    write(fleet.servers[0], "b", add, "s", "lost")
    if is_collected:
        write(fleet.servers[0], "b", remove, "s", "kept")
    collected(fleet, reader)
    reader.kill()
    roll_back(fleet, copies)
    reader.start()
    reader.store.identity.writers.names.clear()  # as if the disk had been full when they arrived
    collected(fleet, reader)
    assert elements(reader, "b") == ["kept"] and not reader.engine.holdings.pending()


def test_a_lease_that_ran_out_while_the_server_was_down_starts_once_more() -> None:
    fleet = Fleet()
    (server,) = fleet.servers
    fleet.device("d", lease=5.0).kill()
    for expected in (["d"], []):
        fleet.run(2)
        server.kill()
        fleet.run(10)
        server.start()
        fleet.run(1.5)
        assert list(server.engine.edges.leases.table) == expected
