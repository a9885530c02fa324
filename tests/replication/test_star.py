"""Members in a star: spokes open no port, and dial only the office, which is 80 ms away."""

from __future__ import annotations

import pytest

from crdtsync.config import ClusterSettings
from crdtsync.node.rounds import MemberRounds
from crdtsync.replication.links.handshake import Handshake
from crdtsync.replication.messages import Announce, JoinDone, Part, Pull
from crdtsync.transport.wire import encode
from tests.replication.cluster import BUCKET, Cluster, Node

ONE_WAY = 0.04  # s


def add_spoke(cluster: Cluster, name: str) -> Node:
    node = cluster.node(name, join=(cluster.nodes["office"].address,))
    node.listens = False
    node.start()
    return node


def star(spokes: int, **settings: object) -> tuple[Cluster, Node, list[Node]]:
    cluster = Cluster(**settings)
    cluster.delay = ONE_WAY
    office = cluster.node("office")
    office.stays = True
    office.start()
    office.add("s", "first")
    nodes = [add_spoke(cluster, f"b{number}") for number in range(spokes)]
    cluster.until(lambda: all(node.engine.state == "member" for node in nodes))
    cluster.run(5)
    cluster.sent.clear()
    return cluster, office, nodes


def absent(node: Node) -> set[str]:
    return {name for name, member in node.engine.status()["members"].items() if member["absent"] is not None}


@pytest.mark.parametrize("spokes", [2, 12])
def test_a_write_is_pushed_on_to_every_spoke_at_once(spokes: int) -> None:
    cluster, office, nodes = star(spokes)
    for writer in (office, *nodes):
        writer.add("s", writer.name)
        cluster.run(2 * ONE_WAY + 0.005)
        assert cluster.equal()
    assert not any(isinstance(message, Pull) for _, _, message in cluster.sent)
    assert not office.dialled and all(node.dialled == [office.address] for node in nodes)


def test_the_office_collects_changes_for_many_spokes() -> None:
    cluster, office, _ = star(11)
    for number in range(200):
        office.add("s", str(number))
        cluster.run(0.001)
    cluster.run(0.1)
    assert cluster.equal()
    assert sum(isinstance(message, Part) and to == "b0" for _, to, message in cluster.sent) <= 12


def test_a_spoke_reaches_a_member_that_it_does_not_dial() -> None:
    cluster, office, (spoke,) = star(1)
    standby = cluster.node("standby", join=(office.address,))
    standby.start()
    cluster.run(5)
    standby.add("s", "second")
    spoke.remove("s", "first")
    cluster.run(2 * ONE_WAY + 0.005)
    assert spoke.live() == standby.live() == ["s/second"]
    assert not absent(spoke) and not absent(standby) and spoke.dialled == [office.address]
    cluster.until(lambda: all(len(node.rows()) == 1 for node in cluster.up()))


def test_only_members_that_the_office_misses_are_absent() -> None:
    cluster, office, (first, _, third) = star(3)
    assert not absent(first)
    peer = first.engine.status()["peers"]["b1"]
    assert (peer["state"], peer["through"]) == ("up", "office")
    third.kill()
    first.remove("s", "first")
    cluster.run(100)
    status = first.engine.status()
    assert absent(first) == absent(office) == set(status["collection"][BUCKET]["waits_for"]) == {"b2"}
    assert 100 <= status["members"]["b2"]["absent"] <= 121 and status["peers"]["b1"]["lag_seconds"] == 0
    office.kill()
    cluster.run(1)
    assert absent(first) == {"office", "b1", "b2"}
    office.start()
    cluster.run(5)
    assert absent(first) == {"b2"}


def test_a_spoke_that_is_long_away_stays_a_member_while_others_join() -> None:
    cluster, office, (first, _, away) = star(3, cluster=ClusterSettings(evict_after=10))
    cluster.cut("office", "b2")
    away.add("s", "offline")
    first.remove("s", "first")
    late = add_spoke(cluster, "late")
    cluster.run(100)
    assert late.engine.state == "member" and office.engine.status()["members"]["b2"]["evicted_in"] is None
    assert all(len(node.rows()) == 1 for node in (office, first, late)), "the tombstone waits"
    cluster.heal()
    cluster.until(lambda: all(node.live() == ["s/offline"] and len(node.rows()) == 1 for node in cluster.up()))
    assert not away.engine.ctx.counters["started_over"]


def test_a_spoke_does_not_expire_while_it_joins() -> None:
    cluster, office, _ = star(1, joining_expiry=5.0)
    cluster.lose = lambda sender, receiver, message: isinstance(message, JoinDone)
    late = add_spoke(cluster, "late")
    cluster.run(1)
    cluster.cut("office", "late")
    cluster.run(30)
    assert office.store.identity.members()["late"].state == "joining"
    cluster.lose = lambda sender, receiver, message: False
    cluster.heal()
    cluster.until(lambda: late.engine.state == "member")


def test_a_tombstone_stays_until_the_concurrent_writes_have_come_through_the_office() -> None:
    cluster, office, (first, second) = star(2)
    cluster.lose = lambda sender, receiver, message: receiver == "b0" and isinstance(message, Part)
    first.remove("s", "first")
    second.add("s", "concurrent")
    cluster.run(30)
    assert len(office.rows()) == 1 and "b1" not in {
        name for name, clock in first.engine.ctx.replica.announced[BUCKET].items() if len(clock) > 1
    }
    assert len(first.rows()) == 1 and not first.live()
    cluster.lose = lambda sender, receiver, message: False
    cluster.until(lambda: first.live() == ["s/concurrent"] and len(first.rows()) == 1)


def test_a_spoke_learns_a_time_that_all_clocks_have_passed() -> None:
    cluster, _, (first, second) = star(2)
    before = cluster.wall_ms()
    cluster.run(45)
    second.kill()
    killed = cluster.wall_ms()
    cluster.run(45)
    assert 1000 * before < first.engine.gc.holders_of(BUCKET).heard_us <= 1000 * killed


def test_the_office_retires_the_ended_actors_of_spokes_and_then_rests() -> None:
    cluster, office, nodes = star(5)
    for node in nodes:
        node.add("s", "before")
        cluster.run(0.2)
        node.kill()
        node.start()
        node.add("s", "after")
    cluster.run(200)
    assert all(len(node.store.buckets.clock(BUCKET)) == 6 for node in cluster.up()), "five writers and a marker"
    cluster.sent.clear()
    cluster.run(30)
    assert all(isinstance(message, Announce) for _, _, message in cluster.sent)
    assert office.engine.ctx.counters["retirements_finished"]


@pytest.mark.parametrize("spokes", [1, 10])
def test_an_idle_line_carries_little_however_many_spokes_there_are(spokes: int) -> None:
    cluster, office, nodes = star(spokes)
    for node in nodes:
        node.add("s", node.name)
    cluster.run(20)
    cluster.sent.clear()
    cluster.run(160)
    size = sum(len(encode(message)) for *ends, message in cluster.sent if "b0" in ends)
    assert size * 86_400 / 160 < 1_000_000
    assert office.engine.ctx.counters["links_ready"] == spokes


def test_the_restart_of_a_spoke_sends_no_member_list_to_the_others() -> None:
    cluster, _, (first, second) = star(2)
    second.kill()
    second.start()
    cluster.run(15)
    assert first.store.identity.members() == second.store.identity.members()
    assert not any(isinstance(each, Announce) and each.members for *ends, each in cluster.sent if "b0" in ends)


def test_sync_now_does_not_wait_for_an_idle_heartbeat() -> None:
    cluster, _, (spoke,) = star(1)
    state = MemberRounds(spoke.engine).begin(cluster.now)
    cluster.until(lambda: state().done, seconds=2.2)


def test_no_heartbeat_is_skipped_unless_both_ends_have_offered_that(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Handshake, "_idle_ms", lambda self: 10_000 if self.ctx.settings.is_spoke else 0)
    cluster, _, _ = star(1)
    cluster.run(10)
    assert len(cluster.sent) == 20


def test_a_spoke_resyncs_if_the_office_cannot_repair_its_row() -> None:
    cluster, _, (first, _) = star(2)
    cluster.cut("office", "b0")
    first.add("s", "unsent")
    first.damage("s", "unsent")
    cluster.heal()
    cluster.until(lambda: first.engine.ctx.counters["joined"] == 2)
    assert cluster.equal()
