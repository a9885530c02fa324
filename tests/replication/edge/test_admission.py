"""Which devices a server admits, what their certificates let them do, and what none of them can do."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from crdtsync.config import ClusterSettings, EdgeRole
from crdtsync.membership.records import MemberRecord
from crdtsync.replication import messages as m
from crdtsync.replication.effects import Send
from crdtsync.rows.packed import NO_ROWS
from tests.replication.cluster import Node
from tests.replication.edge.fleet import Device, Fleet, elements, total, write
from tests.storage.helpers import add, increment, remove

ROLES = {"till": EdgeRole(read=("catalog",), write=("store-{name}",))}


def refusal(fleet: Fleet, device: Device) -> dict[str, Any]:
    fleet.until(lambda: device.engine.refusal is not None, 5)
    assert not device.engine.online
    return dict(device.engine.refusal)


def inject(fleet: Fleet, device: Device, message: m.Message) -> list[m.Message]:
    """Give the first server a message on a device's link, and return what it sends at once."""
    server = fleet.servers[0]
    server.engine.receive(server.engine.edges.named[device.name].link.number, message, fleet.now, fleet.wall_ms())
    sent = [effect.message for effect in server.engine.ctx.effects if isinstance(effect, Send)]
    fleet.settle(server)
    return sent


def session(device: Device) -> int:
    return int(next(iter(device.engine.uplinks.open.values())).reports.session)


def push(device: Device, bucket: str, **fields: Any) -> m.Part:
    """Return a push of everything that the device has of a bucket."""
    delta = device.store.deltas.read(bucket, {}, 2**20, 2**20)
    assert delta is not None
    plain = {"base": {}, "rows": delta.parts[0] if delta.parts else NO_ROWS, "target": delta.target} | fields
    return m.Part(
        transfer=session(device), bucket=bucket, push=False, node=device.name, start=1, number=0, last=True, **plain
    )


def with_till(servers: int = 1) -> tuple[Fleet, Node, Device]:
    fleet = Fleet(servers, edge_roles=ROLES)
    for bucket in ("catalog", "secret", "store-2"):
        write(fleet.servers[0], bucket, add, "s", bucket)
    return fleet, fleet.servers[0], fleet.device("1", role="till")


def test_a_device_learns_and_keeps_its_rights() -> None:
    fleet, server, till = with_till()
    write(till, "store-1", increment, "c", 1)
    till.sync()
    fleet.disconnect(till)
    till.kill()
    till.start()
    answers = [till.engine.access(bucket) for bucket in ("catalog", "store-1", "store-2", "secret")]
    assert answers == ["read_only", "held", "absent", "absent"] and total(server, "store-1") == 1
    assert server.engine.status()["edges"]["nodes"]["1"]["buckets"] == ["catalog", "store-1"]
    assert not any(b"secret" in msgspec.msgpack.encode(one) for _, to, one in fleet.sent if to == "1")


@pytest.mark.parametrize("bucket", ["secret", "store-2", "~crdtsync-access"])
def test_a_server_does_not_serve_a_bucket_without_the_right(bucket: str) -> None:
    fleet, _, till = with_till()
    fetch = m.EdgeFetch(
        session=session(till), transfer=2**62, bucket=bucket, since={}, upto={}, after=b"", bytes_max=9999
    )
    assert inject(fleet, till, fetch) == [m.Abort(transfer=2**62, push=False, code="denied")]
    assert inject(fleet, till, m.Pull(transfer=1, bucket=bucket, clock={})) == []
    assert inject(fleet, till, m.RepairRequest(bucket=bucket, clock={}, keys=NO_ROWS)) == []


@pytest.mark.parametrize("bucket", ["catalog", "store-2", "~crdtsync-access"])
def test_a_server_does_not_apply_rows_without_the_right(bucket: str) -> None:
    fleet, server, till = with_till()
    before = server.store.buckets.digest()
    till.store.transact(bucket, lambda txn: add(txn, "s", "not allowed"))
    inject(fleet, till, push(till, bucket))
    fleet.run(3)
    assert server.store.buckets.digest() == before and server.engine.ctx.counters["edge_denied"] == 1


def test_changes_whose_right_was_revoked_stay_pending_and_do_not_delay_collection() -> None:
    fleet, server, till = with_till()
    fleet.disconnect(till)
    write(till, "store-1", increment, "c", 1)
    server.kill()
    server.start(edge_roles={"till": EdgeRole(read=("store-1",))})
    write(server, "store-1", add, "s", 1)
    write(server, "store-1", remove, "s", 1)
    fleet.heal()
    till.sync()
    fleet.until(lambda: bool(server.store.buckets.floor("store-1")))
    assert "may not write" in till.engine.sync_progress()["blocked"]["store-1"] and till.engine.pending() == 1
    server.kill()
    server.start(edge_roles=ROLES)
    till.sync()
    assert total(server, "store-1") == 1


def test_a_device_cannot_change_the_members_or_the_horizon() -> None:
    fleet, server, till = with_till(2)
    write(till, "store-1", add, "s", 1)
    till.sync()
    members, evicted = server.store.identity.members(), (MemberRecord("s1", 9, "evicted"),)
    clock, identity = till.store.buckets.clock("store-1"), server.store.identity
    for message in (
        m.MembersUpdate(members=evicted),
        m.JoinRequest(node="1", address="127.0.0.1:1"),
        m.EdgeReport(session=session(till), seq=1000, members=evicted),
        push(till, "store-1", floor=clock, stamp_floor=2**62, members=evicted),
        push(till, "store-1", target=clock | {77: 1}, floor={77: 1}),
        m.Refuse(code="superseded", text="no", hint=f"{identity.start}:{identity.instance}"),
    ):
        inject(fleet, till, message)
    assert server.store.identity.members() == members and server.engine.state == "member"
    assert (server.store.buckets.floor("store-1"), server.store.buckets.stamp_floor("store-1")) == ({}, 0)
    assert server.store.buckets.clock("store-1") == clock


def test_a_device_cannot_claim_events_of_a_linked_member_or_name_its_actors() -> None:
    fleet, server, till = with_till(2)
    write(fleet.servers[1], "store-1", add, "s", 1)
    fleet.run(2)
    clock, actor = server.store.buckets.clock("store-1"), fleet.servers[1].store.identity.actor()
    inject(fleet, till, push(till, "store-1", target={actor: 1000, 77: 1}, writers={77: "s0"}))
    assert server.store.buckets.clock("store-1") == clock and server.store.identity.node_of(77) is None


def test_an_invalid_message_closes_the_session_and_the_device_returns() -> None:
    fleet, server, till = with_till()
    sent = inject(fleet, till, m.EdgeReport(session=session(till), seq=1000, answers=1000))
    assert [one.code for one in sent if isinstance(one, m.Refuse)] == ["fault"] and not server.engine.edges.devices
    till.sync()


def test_an_edge_certificate_cannot_join_as_a_member() -> None:
    fleet = Fleet(edge_roles=ROLES)
    node = fleet.node("1", join=(fleet.servers[0].address,))
    node.role = "till"  # type: ignore[attr-defined]
    node.start()
    fleet.run(3)
    assert {details["code"] for event, details in node.events if event == "refused"} == {"role"}
    assert node.engine.state == "joining" and not fleet.servers[0].store.identity.members()


@pytest.mark.parametrize(
    ("name", "settings", "code", "words"),
    [
        ("d", {"role": "scanner"}, "role", "'scanner'"),
        ("d", {"cluster": ClusterSettings(depth_max=3)}, "settings", "depth_max"),
        ("s0", {}, "name_taken", "a member is named s0"),
    ],
)
def test_refusals_say_why(name: str, settings: dict[str, Any], code: str, words: str) -> None:
    fleet = Fleet(edge_roles=ROLES)
    found = refusal(fleet, fleet.device(name, wait=False, **settings))
    assert found["code"] == code and words in found["text"] and found["hint"]
    assert not fleet.servers[0].engine.edges.leases.table


def test_a_device_stays_with_its_cluster() -> None:
    fleet = Fleet()
    device = fleet.device("d")
    fleet.servers.pop().kill()
    device.kill()
    other = fleet.node("other")
    other.start()
    device.start(join=(other.address,))
    assert refusal(fleet, device)["code"] == "cluster" and other.store.identity.cluster() == 0


def test_beyond_edges_max_only_devices_with_a_lease_are_admitted() -> None:
    fleet = Fleet(edges_max=1)
    first = fleet.device("first")
    first.kill()
    second = fleet.device("second", wait=False)
    assert "edges_max" in refusal(fleet, second)["text"]
    first.start()
    first.sync()
    first.leave()
    second.sync()


def test_of_two_devices_with_one_name_the_later_wins_and_the_other_loses_nothing() -> None:
    fleet = Fleet()
    earlier = fleet.device("d")
    later = fleet.device("d")
    write(earlier, "b", add, "s", "earlier")
    fleet.run(10)
    assert refusal(fleet, earlier)["code"] == "name_taken" and later.count("peer_down") == 0
    later.kill()
    earlier.sync()
    assert elements(fleet.servers[0], "b") == ["earlier"]


def test_a_read_only_device_that_is_ahead_of_every_server_replaces_its_copy() -> None:
    fleet, server, till = with_till()
    server.store.flush()
    restored = fleet.copy("s0", "restored")
    write(server, "catalog", add, "s", "lost with the server's disk")
    till.sync()
    server.kill()
    restored.address, restored.stays, fleet.servers = server.address, True, [restored]
    restored.start()
    fleet.until(lambda: fleet.agree("catalog", till))
    assert elements(till, "catalog") == ["catalog"] and till.count("rescued") == 1


def test_a_device_hands_back_what_a_restored_server_has_lost() -> None:
    fleet, server, till = with_till()
    server.store.flush()
    restored = fleet.copy("s0", "restored")
    write(server, "store-1", increment, "c", 1)
    write(till, "store-1", increment, "c", 10)
    till.sync()
    server.kill()
    restored.address, restored.stays, fleet.servers = server.address, True, [restored]
    restored.start()
    fleet.until(lambda: total(restored, "store-1") == 11)
