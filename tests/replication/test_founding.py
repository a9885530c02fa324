"""`bootstrap_expect` under virtual time: chosen situations, random schedules, and mistakes that these must catch."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from crdtsync.config import make_config
from crdtsync.devtools.sim.world import Violation
from crdtsync.errors import ConfigError, MembershipMisuse
from crdtsync.replication.cluster.founding import Founding
from crdtsync.storage.identity import Identity
from tests.lengths import long_cases
from tests.replication.cluster import Cluster, Node, linked
from tests.replication.founding_sim import play


def machines(cluster: Cluster, names: str, expect: int, seeds: int | None = None) -> list[Node]:
    """Return stopped nodes with one configuration, whose `join` lists the first `seeds` of them."""
    addresses = [f"127.0.0.1:{cluster.fresh_port()}" for _ in names]
    nodes = [cluster.node(name, join=tuple(addresses[:seeds]), bootstrap_expect=expect) for name in names]
    for node, address in zip(nodes, addresses, strict=True):
        node.address, node.stays = address, True
    return nodes


def start(*nodes: Node) -> None:
    for node in nodes:
        node.start()


def clusters(nodes: list[Node]) -> set[int]:
    return {node.store.identity.cluster() for node in nodes}


def formed(nodes: list[Node]) -> bool:
    return all(node.engine.state == "member" for node in nodes) and len(clusters(nodes)) == 1


@pytest.mark.long
def test_nodes_wait_for_the_last_one_and_say_so() -> None:
    cluster = Cluster()
    a, b, c = nodes = machines(cluster, "abc", 3)
    start(b, c)
    cluster.run(40)
    report = b.engine.status()["bootstrap"]
    assert (report["expect"], report["seen"], b.engine.state) == (3, ["b", "c"], "joining")
    assert "Sees 2 of 3 expected nodes (b, c). Waiting for 1 more" in report["waiting_for"]
    assert b.engine.ctx.counters["links_ready"] < 6  # the link is kept, not redialed all the time
    start(a)
    cluster.until(lambda: formed(nodes), 5)
    assert sum(node.engine.ctx.counters["founded"] for node in nodes) == 1
    assert b.engine.status()["bootstrap"] is None


def test_a_waiting_node_cannot_be_made_to_found_alone() -> None:
    cluster = Cluster()
    a, _, _ = machines(cluster, "abc", 3)
    start(a)
    with pytest.raises(MembershipMisuse, match="bootstrap_expect"):
        a.engine.found(cluster.now)  # as a backup would
    assert not a.engine.give_up_joining([], cluster.now)  # as after a failed join()
    assert not a.engine.writable


def test_new_nodes_join_although_they_are_enough_to_found() -> None:
    cluster = Cluster()
    nodes = machines(cluster, "xyzabc", 3, seeds=3)
    start(*nodes[:3])
    cluster.until(lambda: formed(nodes[:3]))
    for node in nodes[3:]:
        node.start(join=(nodes[3].address, nodes[4].address, nodes[5].address, nodes[0].address))
    cluster.until(lambda: formed(nodes))


def test_a_waiting_node_joins_through_a_peer_that_becomes_a_member_later() -> None:
    cluster = Cluster()
    a, b, c = nodes = machines(cluster, "abc", 3)
    cluster.cut("a", "b")
    cluster.cut("a", "c")
    a.start(join=(), bootstrap_expect=0)
    b.start(bootstrap_expect=0)
    start(c)
    cluster.until(lambda: linked(b, c))
    cluster.cuts.remove(frozenset("ab"))
    cluster.until(lambda: formed(nodes))
    assert c.engine.status()["bootstrap"] is None and not c.engine.ctx.counters["founded"]


def test_a_long_seed_list_raises_the_number_to_a_majority() -> None:
    cluster = Cluster()
    nodes = machines(cluster, "abcd", 2)
    for one in "ab":
        for two in "cd":
            cluster.cut(one, two)
    start(*nodes)
    cluster.run(10)
    assert clusters(nodes) == {0} and nodes[0].engine.status()["bootstrap"]["expect"] == 3
    cluster.heal()
    cluster.until(lambda: formed(nodes))


def test_a_founder_that_crashes_unheard_keeps_its_votes() -> None:
    cluster = Cluster()
    a, b, c = nodes = machines(cluster, "abc", 2)
    cluster.lose = lambda sender, receiver, message: sender == "a" and bool(a.store.identity.cluster())
    start(a, b)
    cluster.until(lambda: a.engine.state == "member")
    a.kill()
    b.kill()
    start(b, c)
    cluster.run(10)
    assert clusters([b, c]) == {0}
    assert "a, which this node has voted for and cannot reach" in b.engine.status()["bootstrap"]["waiting_for"]
    cluster.lose = lambda sender, receiver, message: False
    start(a)
    cluster.until(lambda: formed(nodes))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"bootstrap_expect": 3}, "needs join"),
        ({"bootstrap_expect": -1}, "may be 0"),
        ({"bootstrap_expect": 5000}, "members_max"),
    ],
)
def test_invalid_settings(settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        make_config({"listen": "127.0.0.1:0", **settings})


@pytest.mark.long
def test_a_sample_of_random_schedules() -> None:
    totals = play(range(20))
    assert all(totals[what] for what in ("clusters formed", "disks lost", "crashes within a write", "message lost"))


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, 3000, 500))
def test_random_schedules(first: int) -> None:
    play(range(first, first + long_cases(500)))


def forget_votes_at_a_restart(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Identity, "founding_vote", lambda self: ("", 0))


def expect_one_node_less(patch: pytest.MonkeyPatch) -> None:
    needed = Founding._needed
    patch.setattr(Founding, "_needed", lambda self, voters: needed(self, voters) - 1)


def found_without_votes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Founding, "_undecided", lambda self, voters: [])


def never_withdraw(patch: pytest.MonkeyPatch) -> None:
    state = Founding._state
    patch.setattr(
        Founding, "_state", lambda self, link: (it := state(self, link)) and msgspec.structs.replace(it, withdrawn=0)
    )


def publish_before_the_member_record(patch: pytest.MonkeyPatch) -> None:
    found = Founding._found
    patch.setattr(Founding, "_found", lambda self: (self.membership.found(), found(self)))


@pytest.mark.parametrize(
    ("plant", "violation"),
    [
        (expect_one_node_less, "two clusters"),
        (found_without_votes, "two clusters"),
        pytest.param(forget_votes_at_a_restart, "two clusters", marks=pytest.mark.long),
        pytest.param(never_withdraw, "liveness", marks=pytest.mark.long),
        pytest.param(publish_before_the_member_record, "liveness", marks=pytest.mark.long),
    ],
)
def test_random_schedules_catch_a_planted_mistake(
    monkeypatch: pytest.MonkeyPatch, plant: Callable[[pytest.MonkeyPatch], None], violation: str
) -> None:
    plant(monkeypatch)
    with pytest.raises(Violation, match=f"^{violation}"):
        play(range(3000))
