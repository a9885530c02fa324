"""A process that is cloned or rolled back with its memory notices that before it sends a write under a used dot."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.kernels import row_cell_value
from crdtsync.node.rescue import Rescue
from crdtsync.storage.store import Store
from tests.replication.cluster import BUCKET, Cluster, Node, shown
from tests.storage.helpers import bucket_of, increment


def three() -> tuple[Cluster, Node, Node]:
    """Return a cluster, a member, and the member "b" that has written an element and an increment of 10."""
    cluster = Cluster()
    a = cluster.node("a")
    a.start()
    for name in "bc":
        node = cluster.node(name, join=[a.address])
        node.start()
        cluster.until(lambda node=node: node.engine.state == "member")
    b = cluster.nodes["b"]
    b.add("s", "before")
    count(b, "shared", 10)
    cluster.run(3)
    return cluster, a, b


def count(node: Node, name: str, amount: int) -> None:
    node.write(lambda txn: increment(txn, name, amount))


def total(node: Node, name: str) -> int:
    return sum(row_cell_value(image) for _, image in bucket_of(node.store).scan(name.encode() + b"\0"))


def snapshot(cluster: Cluster, node: Node) -> Callable[[], Node]:
    """Save a machine's disk, and what its process knows of itself and its peers. The result resumes it."""
    twin, core, engine = cluster.copy(node.name, "twin"), node.store.core, node.engine
    identity, ids = (core.start, core.instance, core.own_actor), (engine.ctx.announce_seq, engine.gossip.push_id)
    peers = {name: (dict(peer.clock), copy(peer.pushes_sent)) for name, peer in engine.ctx.peers.items()}
    open_store, sent_until = Store.open, dict(engine.ctx.sent_until)

    def resumed(*arguments: Any, **keywords: Any) -> Store:
        store = open_store(*arguments, **keywords)
        store.core.start, store.core.instance, store.core.own_actor = identity
        store.identity.instance = store.core.instance
        return store

    def resume() -> Node:
        twin.boots = 10  # other random numbers than the original's
        with patch.object(Store, "open", resumed):
            twin.start()
        twin.engine.ctx.announce_seq, twin.engine.gossip.push_id = ids
        twin.engine.ctx.sent_until = sent_until
        for name, (clock, pushes) in peers.items():
            peer = twin.engine.ctx.peer(name)
            peer.clock, peer.pushes_sent = clock, pushes
        return twin

    return resume


def replay(node: Node) -> None:
    store, nothing = node.store, lambda: None
    local: Any = SimpleNamespace(store=store, config=store.config, change=store.transact, wait_durable=store.flush)
    local.check = local.check_membership = nothing
    rescue = Rescue(local)
    rescue.replay(*rescue.names())


def separated(cluster: Cluster, twin: Node) -> None:
    cluster.until(lambda: twin.engine.ctx.counters["clones_detected"] == 1 and twin.engine.state == "member")


@pytest.mark.parametrize("sign", ["push", "event"])
@pytest.mark.parametrize("writes", [1, 2, 5])  # fewer than in that history, as many, and more
def test_a_rolled_back_process_loses_the_writes_of_neither_history(writes: int, sign: str) -> None:
    cluster, a, b = three()
    resume = snapshot(cluster, b)
    b.add("s", "first")
    b.add("s", "second")
    cluster.run(0.01)
    b.kill()
    for peer in (a, cluster.nodes["c"]) if sign == "event" else ():  # they forget the pushes that they have got
        peer.store.flush()
        peer.kill()
        peer.stays = True
        peer.start()
    twin = resume()
    for number in range(writes):
        twin.add("s", f"twin{number}")
    if sign == "push":  # as if it had sent them into the connections that it no longer has
        own = twin.store.identity.actor()
        twin.engine.ctx.sent_until[BUCKET, own] = twin.store.buckets.clock(BUCKET)[own]
    separated(cluster, twin)
    cluster.until(cluster.equal)
    assert set_of(a) == {"before", "first", "second"}
    replay(twin)
    cluster.until(cluster.equal)
    assert set_of(a) == {"before", "first", "second", *(f"twin{number}" for number in range(writes))}


def set_of(node: Node) -> set[str]:
    return {shown(key)[2:] for key, _ in node.rows() if key.startswith(b"s\0")}


def test_a_replay_adds_only_the_increments_that_are_known_to_be_new() -> None:
    cluster, a, b = three()
    count(b, "one side", 10)
    cluster.run(3)
    resume = snapshot(cluster, b)
    count(b, "shared", 1)
    count(b, "fresh", 2)
    b.add("s", "filler")
    cluster.run(0.01)
    b.kill()
    twin = resume()
    for name in ("fresh", "only twin", "one side", "shared"):
        count(twin, name, 5)
    separated(cluster, twin)
    replay(twin)
    cluster.until(cluster.equal)
    totals = {name: total(a, name) for name in ("fresh", "only twin", "one side", "shared")}
    assert totals == {"fresh": 7, "only twin": 5, "one side": 15, "shared": 15}, "10 + 1 + 5 looks like 11 + 4"


def test_an_idle_clone_supersedes_its_original_without_a_resync() -> None:
    cluster, a, b = three()
    resume = snapshot(cluster, b)
    cluster.run(3)
    twin = resume()
    separated(cluster, twin)
    cluster.until(lambda: b.engine.state == "superseded")
    twin.add("s", "twin")
    cluster.until(lambda: cluster.equal("a", "c", "twin"))
    assert set_of(a) == {"before", "twin"}
    assert not twin.engine.ctx.counters["started_over"]


def test_a_link_that_breaks_with_pushes_in_flight_is_no_sign_of_a_clone() -> None:
    cluster, a, b = three()
    for number in range(20):
        b.add("s", str(number))
        cluster.run(0.0003 * number)
        cluster.cut("a", "b")
        cluster.heal()
        cluster.run(1)
    cluster.until(cluster.equal)
    assert len(set_of(a)) == 21
    assert not any(node.engine.ctx.counters["clones_detected"] for node in cluster.up())


def test_writes_that_reach_a_peer_in_a_backup_are_no_sign_of_a_clone(tmp_path: Path) -> None:
    with SimulatedCluster(VirtualTime(1), ["a", "b"]) as cluster:
        b = cluster.node("b")
        cluster.stop("a")
        cluster.partition(["a"])
        b.pncounter("sold").increment(10)
        b.backup(tmp_path / "backup")
        b.pncounter("sold").increment(100)
        a = cluster.start("a")
        a.restore(tmp_path / "backup")
        cluster.heal()
        assert cluster.time.run_until(cluster.is_converged, 60, every=0.1)
        assert (a.get("sold"), b.rescue.names()) == (110, [])
