"""`store.identity.node_of`: every member can name the node behind an actor by the time it applies that actor's rows."""

from __future__ import annotations

import pytest

from crdtsync.replication import messages as m
from crdtsync.storage.feed import writers
from tests.replication.cluster import BUCKET, SPARSE, Cluster, Node
from tests.replication.test_gossip import mesh, sent


def names(node: Node) -> list[str | None]:
    """Return the node name of each actor in the bucket."""
    return sorted((node.store.identity.node_of(actor) for actor in node.store.buckets.clock(BUCKET)), key=str)


def record_names(node: Node, seen: list[str | None]) -> None:
    """Append the names to `seen` whenever rows are applied."""
    node.store.core.on_change.append(lambda bucket, keys, local: seen.extend(names(node)))


def test_the_private_actor_is_the_node_before_and_after_publication() -> None:
    cluster = Cluster()
    first, second = cluster.node("a"), cluster.node("b")
    first.start()
    first.add("k")
    assert list(first.store.buckets.clock(BUCKET)) == [0] and names(first) == ["a"]
    second.start(join=(first.address,))
    cluster.until(lambda: second.engine.state == "member")
    assert 0 not in first.store.buckets.clock(BUCKET)
    assert names(first) == names(second) == ["a"]
    assert first.store.identity.node_of(12345) is None


@pytest.mark.parametrize("settings", [{}, SPARSE], ids=["pushed", "relayed"])
def test_names_arrive_with_the_rows(settings: dict[str, int]) -> None:
    cluster, nodes = mesh(7, **settings)
    seen: list[str | None] = []
    for node in nodes:
        record_names(node, seen)
    for node in nodes:
        node.add("k", node.name)
    cluster.until(cluster.equal)
    assert set(seen) == {node.name for node in nodes}


def test_a_name_is_sent_with_the_first_push_only() -> None:
    cluster, (_, writer) = mesh(2)
    for element in "xy":
        writer.add("k", element)
        cluster.until(cluster.equal)
    assert [part.writers for _, _, part in sent(cluster, m.Part)] == [{writer.store.identity.actor(): "n1"}, {}]


@pytest.mark.parametrize("transfer_bytes_max", [4096, 2**20], ids=["snapshot", "delta"])
def test_a_later_joiner_names_the_actors_of_a_node_that_is_gone(transfer_bytes_max: int) -> None:
    cluster, (sponsor, gone) = mesh(2, transfer_bytes_max=transfer_bytes_max)
    for start in range(2):
        for number in range(200):
            gone.add("k", f"{start} {number:040}")
        cluster.until(cluster.equal)
        gone.kill()
        gone.start()
    gone.kill()
    joiner, seen = cluster.node("j"), list[str | None]()
    joiner.start(join=(sponsor.address,))
    record_names(joiner, seen)
    cluster.until(lambda: joiner.engine.state == "member")
    assert any(part.scan for _, _, part in sent(cluster, m.Part)) == (transfer_bytes_max == 4096)
    assert names(joiner) == ["n0", "n1", "n1"] and set(seen) == {"n0", "n1"}


def test_names_survive_a_kill_right_after_the_first_write() -> None:
    _, (other, node) = mesh(2)
    other.kill()
    node.add("k", "unsent")
    node.kill()
    node.start()
    assert names(node) == ["n0", "n1"]


def test_corrupt_names_file_loses_only_the_names() -> None:
    cluster, (node, writer) = mesh(2)
    writer.add("k", "second")
    cluster.until(cluster.equal)
    writer.kill()
    node.kill()
    node.disk.files[writers.FILE][-1] ^= 1
    node.start()
    assert names(node) == [None, None] and node.live() == ["k/first", "k/second"]
    assert node.store.counters["side_file_failed"] == 1


def test_a_full_disk_does_not_refuse_the_write_and_the_name_is_saved_at_close() -> None:
    _, (other, node) = mesh(2)
    other.kill()
    room, node.disk.capacity = node.disk.capacity, 0
    node.add("k", "second")
    assert node.store.counters["side_file_failed"] == 1
    node.disk.capacity = room
    node.store.close()
    node.kill()
    node.start()
    assert names(node) == ["n0", "n1"]


def test_the_number_of_names_is_bounded() -> None:
    _, (node,) = mesh(1, actors_per_part_max=64)
    node.store.identity.name_actors(dict.fromkeys(range(1, 301), "x"))
    assert len(node.store.identity.writers.names) == 256 and node.store.counters["writer_names_dropped"] == 44
