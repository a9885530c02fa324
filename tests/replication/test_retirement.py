"""When engines retire actors, who does it, and what holds it back. Time is virtual."""

from __future__ import annotations

from functools import partial

import pytest

from crdtsync import kernels
from crdtsync.replication import messages as m
from crdtsync.replication import retirement
from crdtsync.rows.txn import remove_below
from tests.replication import test_gossip
from tests.replication.cluster import BUCKET, SPARSE, Cluster, Node
from tests.replication.test_gossip import sent

COUNTER = b"hits\0p"
mesh = partial(test_gossip.mesh, cells_kept=1)


def count(node: Node, times: int = 1, ending: bool = True) -> None:
    """Increment the counter, each time under an actor that then ends."""

    def increment(txn):
        actor, seq = txn.next_event()
        key = COUNTER + actor.to_bytes(4, "big")
        txn.put(key, kernels.cell_add(txn.get(key), actor, seq, 1, 0))

    for _ in range(times):
        node.write(increment)
        if ending:
            node.store.identity.new_actor()


def counter(node: Node) -> tuple[int, int]:
    """Return the counter's value and its number of rows, tombstones included."""
    images = [image for key, image in node.rows() if key.startswith(COUNTER)]
    return sum(map(kernels.row_cell_value, images)), len(images)


def folded(cluster: Cluster, value: int) -> bool:
    return cluster.equal() and all(counter(node) == (value, 1) for node in cluster.up())


def proposals(cluster: Cluster) -> dict[str, int]:
    return {node.name: n for node in cluster.up() if (n := node.engine.ctx.counters["retirements_proposed"])}


def markers(node: Node) -> list[int]:
    return node.store.retirements.markers(BUCKET)


def restart(node: Node) -> None:
    node.store.flush()
    node.kill()
    node.cluster.run(0.01)
    node.start()


@pytest.mark.long
def test_one_author_retires_folds_and_collects_without_waiting_for_heartbeats() -> None:
    cluster, nodes = mesh(3, retire_after=4)
    cluster.cut("n0", "n2")
    cluster.cut("n1", "n2")
    count(nodes[2], 300)
    cluster.heal()
    restart(nodes[2])
    cluster.until(lambda: counter(nodes[0])[0] == 300)
    cluster.until(lambda: folded(cluster, 300), 0.5)
    assert proposals(cluster) == {"n0": 1}
    assert all(len(node.store.buckets.clock(BUCKET)) == 2 for node in nodes)  # the marker, and n0's live actor
    cluster.run(2.0)
    idle = {"blocked_by": [], "buckets": {BUCKET: {"ended": 0, "step": "idle"}}}
    assert nodes[1].engine.status()["retirement"] == idle
    assert not any(node.engine.ctx.counters["peer_faults"] for node in nodes)


@pytest.mark.long
def test_it_also_completes_in_a_partial_mesh() -> None:
    cluster, nodes = mesh(7, retire_after=4, **SPARSE)
    count(nodes[5], 6)
    cluster.until(lambda: folded(cluster, 6), 120)


def test_few_actors_are_retired_only_after_a_first_retirement_and_a_quiet_time() -> None:
    cluster, (a, b) = mesh(2, retire_after=4)
    count(b, 3)
    cluster.run(2 * retirement.QUIET)
    assert not markers(a)
    count(b)
    cluster.until(lambda: folded(cluster, 4), 2)
    count(b)
    cluster.run(retirement.QUIET - 1)
    assert counter(a) == (5, 2)
    cluster.until(lambda: folded(cluster, 5), 4)


def test_live_actors_are_left_alone() -> None:
    cluster, nodes = mesh(4, retire_after=2)
    for node in nodes:
        count(node, ending=False)
    cluster.run(2 * retirement.QUIET)
    assert (counter(nodes[0]), proposals(cluster)) == ((4, 4), {})


def test_an_absent_member_delays_it_without_causing_traffic() -> None:
    cluster, (a, b, c) = mesh(3, retire_after=4)
    c.kill()
    count(b, 4)
    cluster.run(5.0)
    cluster.sent.clear()
    cluster.run(10.0)
    assert not markers(a) and len(sent(cluster, m.Announce)) <= 30
    assert a.engine.status()["retirement"]["buckets"] == {BUCKET: {"ended": 4, "step": "proposing"}}
    c.start()
    cluster.until(lambda: folded(cluster, 4))


def test_another_holder_steps_in_and_a_node_that_never_proposes_follows() -> None:
    cluster = Cluster()
    a, b = cluster.node("a", retire_after=0), cluster.node("b", retire_after=4, cells_kept=1)
    a.start()
    b.start(join=(a.address,))
    cluster.until(lambda: b.engine.state == "member")
    count(a, 4)
    cluster.until(lambda: folded(cluster, 4), retirement.STEP_IN + 2)
    assert proposals(cluster) == {"b": 1}


def test_the_marker_of_a_restarted_author_is_superseded() -> None:
    cluster, (a, b, _) = mesh(3, retire_after=4)
    count(b, 4)
    cluster.until(lambda: bool(markers(b)))
    cluster.cut("n0", "n2")
    cluster.run(0.1)
    restart(a)
    cluster.heal()
    cluster.until(lambda: folded(cluster, 4), 10)
    assert proposals(cluster) == {"n1": 1}


def test_the_marker_of_an_evicted_author_is_superseded_but_its_actors_are_left_alone() -> None:
    cluster, (a, b, c) = mesh(3, retire_after=4)
    count(b, 4)
    cluster.until(lambda: bool(markers(a)))
    count(a, ending=False)
    cluster.run(0.003)
    a.kill()
    b.engine.evict("n0", True, cluster.now)
    cluster.settle(b)
    cluster.run(3 * retirement.QUIET)
    assert (counter(b), counter(c), proposals(cluster)) == ((5, 2), (5, 2), {"n1": 1})


def test_competing_markers_are_replaced_by_one() -> None:
    cluster, nodes = mesh(3, retire_after=100)
    count(nodes[0], 4)
    cluster.until(cluster.equal)
    cluster.run(2.0)
    for node in nodes[1:]:
        node.store.retirements.propose(BUCKET, node.store.buckets.clock(BUCKET))
    cluster.until(lambda: folded(cluster, 4), 10)
    assert proposals(cluster) == {"n0": 1} and len(markers(nodes[1])) == 1


def test_a_reset_that_is_concurrent_with_the_fold_removes_what_it_saw() -> None:
    cluster, (a, b) = mesh(2, retire_after=4)
    count(b, 4)
    cluster.until(lambda: bool(markers(b)) and b.store.retirements.sealed(BUCKET, markers(b)[0]) > 1)
    cluster.lose = lambda sender, receiver, message: isinstance(message, m.Part)
    cluster.until(lambda: a.engine.ctx.counters["cells_folded"] == 3)
    assert counter(b) == (4, 4) and not any(kernels.row_dead(image) for _, image in b.rows())
    b.write(lambda txn: remove_below(txn, COUNTER))
    count(a, ending=False)
    cluster.lose = lambda sender, receiver, message: False
    cluster.until(lambda: folded(cluster, 1))


def test_an_old_copy_resyncs_and_a_joiner_gets_the_folded_counter() -> None:
    cluster, (a, b) = mesh(2, retire_after=4)
    count(b, 2)
    cluster.run(1.0)
    copy = cluster.copy("n1", "old copy")
    count(b, 2)
    cluster.until(lambda: folded(cluster, 4))
    b.kill()
    copy.start(join=(a.address,))
    cluster.node("new").start(join=(a.address,))
    cluster.until(lambda: folded(cluster, 4))
    assert any(details.get("state") == "starting_over" for _, details in copy.events)


def test_actors_of_non_members_are_retired_once_quiet_and_not_in_use() -> None:
    cluster, (a,) = mesh(1, retire_after=1)
    count(a, 2)
    for actor in a.store.buckets.clock(BUCKET):
        a.store.identity.writers.names[actor] = "till"
    a.engine.retirement.in_use = lambda bucket, actor: True
    cluster.run(2 * retirement.OUTSIDER_QUIET)
    assert not markers(a)
    a.engine.retirement.in_use = lambda bucket, actor: False
    cluster.until(lambda: folded(cluster, 2), 3)
