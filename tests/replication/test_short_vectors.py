"""Replication with version vectors that omit retired actors. The tests write the retirements themselves."""

import pytest

from crdtsync.datatypes import retirement
from crdtsync.replication import messages as m
from tests.replication.cluster import BUCKET
from tests.replication.test_gossip import mesh, sent

ELEMENTS = 5  # written by each incarnation


@pytest.fixture(autouse=True)
def no_scheduler(monkeypatch):
    monkeypatch.setattr("crdtsync.replication.retirement.Retirement._matters", lambda self, bucket: False)


def restart_and_write(cluster, node, times):
    for _ in range(times):
        node.kill()
        node.start()
        for element in range(ELEMENTS):
            node.add("k", f"{node.name}-{node.boots}-{element}")
        cluster.until(cluster.equal)


def propose(cluster, node):
    """Retire every actor, also those that still write, and wait until the marker is stable."""
    marker = node.store.retirements.propose(BUCKET, node.store.buckets.clock(BUCKET))
    node.engine.local(cluster.now)
    cluster.wake(node)
    cluster.until(lambda: marker in node.engine.ctx.replica.stable(BUCKET))
    return marker


def retire(cluster, node):
    marker = propose(cluster, node)
    node.store.retirements.seal(BUCKET, marker)
    cluster.until(cluster.equal)
    return marker


def retired_mesh(**settings):
    """Return three members after two retirements, and the second marker."""
    cluster, nodes = mesh(3, retire_after=0, **settings)
    for _ in range(2):
        restart_and_write(cluster, nodes[1], 3)
        marker = retire(cluster, nodes[0])
    cluster.run(3.0)
    cluster.sent.clear()
    return cluster, nodes, marker


@pytest.mark.long
def test_messages_name_only_the_marker_and_later_writers():
    cluster, nodes, marker = retired_mesh()
    nodes[2].add("k", "new")
    cluster.run(20.0)
    named = {actor for _, _, part in sent(cluster, m.Part) for actor in part.base | part.target | part.floor}
    named |= {a for _, _, beat in sent(cluster, m.Announce) for one in beat.buckets for a in one.clock | one.synced}
    assert named == {marker, nodes[2].store.identity.actor()}
    assert [part.rows.count for _, _, part in sent(cluster, m.Part)] == [1, 1]
    assert not sent(cluster, m.Pull) and cluster.equal()
    assert len(nodes[2].store.buckets.complete_clock(BUCKET)) == 10


def test_a_retired_actor_that_still_writes_is_listed_again():
    cluster, nodes, marker = retired_mesh()
    nodes[1].add("k", "late")
    cluster.until(cluster.equal)
    assert nodes[2].store.buckets.clock(BUCKET) == {marker: 2, nodes[1].store.identity.actor(): ELEMENTS + 1}
    assert [part.rows.count for _, _, part in sent(cluster, m.Part)] == [1, 1]


def test_members_replicate_and_collect_while_only_one_has_activated_the_marker():
    cluster, nodes = mesh(3, retire_after=0)
    restart_and_write(cluster, nodes[1], 2)
    nodes[0].store.retirements.activate(BUCKET, propose(cluster, nodes[0]))
    cluster.sent.clear()
    nodes[2].remove("k", "n1-2-0")
    cluster.run(10.0)
    assert len(nodes[0].store.buckets.clock(BUCKET)) < len(nodes[2].store.buckets.clock(BUCKET))
    assert [len(node.rows()) for node in nodes] == [2 * ELEMENTS + 1] * 3
    assert not sent(cluster, m.Pull) and not sent(cluster, m.Abort)


@pytest.mark.parametrize("settings", [{}, {"transfer_bytes_max": 256, "part_bytes": 128}], ids=["delta", "snapshot"])
def test_a_joiner_rebuilds_the_complete_vector_from_the_rows(settings):
    cluster, nodes, marker = retired_mesh(**settings)
    joiner = cluster.node("n3")
    joiner.start(join=(nodes[0].address,))
    cluster.until(lambda: joiner.engine.state == "member" and cluster.equal())
    assert any(part.scan for _, _, part in sent(cluster, m.Part)) == bool(settings)
    joiner.kill()
    joiner.start()
    assert joiner.store.buckets.clock(BUCKET) == {marker: 2}
    assert joiner.store.buckets.complete_clock(BUCKET) == nodes[0].store.buckets.complete_clock(BUCKET)


@pytest.mark.parametrize("name", ["n0", "n2"])
def test_an_old_copy_resyncs_and_rescues_nothing_that_the_cluster_has(name):
    """Its horizon names an actor that the others no longer list, which must not make them look behind it."""
    cluster, nodes = mesh(3, retire_after=0)
    restart_and_write(cluster, nodes[1], 2)
    nodes[1].remove("k", "first")
    cluster.until(lambda: all(node.store.buckets.floor(BUCKET) for node in nodes))
    copy = cluster.copy(name, "copy")
    nodes[1].remove("k", "n1-2-0")
    cluster.until(cluster.equal)
    retire(cluster, nodes[1])
    cluster.nodes[name].kill()
    copy.start(join=(nodes[1].address,))
    cluster.until(lambda: copy.engine.state == "member" and cluster.equal())
    assert [node.engine.ctx.counters["started_over"] for node in cluster.up()] == [0, 0, 1]
    assert copy.store.counters["rows_rescued"] == 0 and "k/n1-2-0" not in copy.live()


@pytest.mark.long
@pytest.mark.parametrize("row", ["element", "retirement"])
def test_a_corrupt_row_of_a_retired_actor_is_repaired(row):
    cluster, nodes, marker = retired_mesh()
    if row == "element":
        nodes[2].damage("k", "n1-2-0")
    else:
        nodes[2].damage_row(retirement.key_of(marker))
    nodes[2].kill()
    nodes[0].add("k", "meanwhile")
    nodes[2].start()
    cluster.until(lambda: not nodes[2].store.buckets.damaged(BUCKET) and cluster.equal())
    assert nodes[2].engine.ctx.counters["started_over"] == 0
