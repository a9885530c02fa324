"""How writes spread: small pushes only to the peers that lack them, and only heartbeats while idle."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from crdtsync.replication import messages as m
from crdtsync.replication.links.heartbeat import FULL_EVERY
from crdtsync.replication.sync.gossip import SMALL, TINY_WINDOW
from tests.replication.cluster import BUCKET, DELAY, Cluster, Node
from tests.storage.helpers import add


def mesh(count: int, **settings: object) -> tuple[Cluster, list[Node]]:
    """Return an idle cluster of `count` members that all have one row, and its nodes."""
    cluster = Cluster(**settings)
    nodes = [cluster.node(f"n{number}") for number in range(count)]
    nodes[0].start()
    for node in nodes[1:]:
        node.start(join=(nodes[0].address,))
    cluster.until(lambda: all(node.engine.state == "member" for node in nodes))
    nodes[0].add("k", "first")
    cluster.until(cluster.equal)
    cluster.run(3.0)
    cluster.sent.clear()
    return cluster, nodes


def sent(cluster: Cluster, kind: type[m.Message]) -> list[tuple[str, str, m.Message]]:
    return [one for one in cluster.sent if isinstance(one[2], kind)]


def losing(cluster: Cluster, sender: str, receiver: str, kind: type[m.Message]) -> Callable[[], None]:
    """Drop all messages of one type from `sender` to `receiver`. Return a function that stops the loss."""
    cluster.lose = lambda one, two, message: (one, two) == (sender, receiver) and isinstance(message, kind)

    def stop() -> None:
        cluster.lose = lambda one, two, message: False

    return stop


def test_a_write_is_pushed_to_every_member_at_once() -> None:
    cluster, nodes = mesh(3)
    nodes[0].add("k", "new")
    cluster.run(nodes[0].config.push_delay + 2 * DELAY)
    assert cluster.equal()
    pushes = sent(cluster, m.Part)
    assert sorted((one, two) for one, two, _ in pushes) == [("n0", "n1"), ("n0", "n2")]
    parts = [part for _, _, part in pushes if isinstance(part, m.Part)]
    assert parts[0] is parts[1]  # read and packed once
    assert (parts[0].rows.count, parts[0].members, parts[0].synced) == (1, (), {})
    assert not sent(cluster, m.Pull)


def test_writes_within_the_push_delay_are_batched() -> None:
    cluster, nodes = mesh(2, push_delay=0.05)
    nodes[0].add("k", "1")
    cluster.run(0.01)
    for element in "2345":
        nodes[0].add("k", element)
    cluster.run(0.2)
    counts = [part.rows.count for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part)]
    assert counts == [1, 4]
    assert cluster.equal()


def test_a_late_push_does_not_delay_the_next_but_the_rate_stays_bounded() -> None:
    cluster, (writer, _) = mesh(2)
    engine, delay, pushed = writer.engine, writer.config.push_delay, []
    for step in range(10):
        engine.local(cluster.now + step * delay * 0.3)
        if engine.push_is_light():
            engine.push()
            pushed.append(step)
    assert pushed == [0, 1, 4, 7]


def test_a_bucket_that_is_created_while_a_push_waits_is_pushed_with_it() -> None:
    cluster, (writer, reader) = mesh(2, push_delay=0.05)
    writer.add("k", "1")
    cluster.run(0.01)
    writer.engine.local(cluster.now)  # a node signals only the first write before each push
    writer.store.transact("new", lambda txn: add(txn, "k", 1))
    cluster.run(0.06)
    assert [part.bucket for _, _, part in sent(cluster, m.Part)] == [BUCKET, "new"]
    assert reader.store.buckets.clock("new") == writer.store.buckets.clock("new")


def test_nothing_is_echoed() -> None:
    cluster, nodes = mesh(3)
    for number in range(20):
        nodes[number % 3].add("k", f"e{number}")
        cluster.run(0.01)
    cluster.run(3.0)
    assert cluster.equal()
    rows = sum(part.rows.count for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part))
    assert rows == 20 * 2  # each row goes once to each of the other two nodes
    assert not sent(cluster, m.Pull)


def test_idle_cluster_sends_only_heartbeats() -> None:
    cluster, nodes = mesh(3)
    cluster.run(10.0)
    assert {type(message) for _, _, message in cluster.sent} == {m.Announce}
    assert len(cluster.sent) <= 3 * 2 * 11
    reported = [message.buckets for _, _, message in cluster.sent if isinstance(message, m.Announce)]
    assert sum(1 for buckets in reported if buckets) <= 3 * 2 * (11 // FULL_EVERY + 1)
    assert all(node.engine.next_wakeup() is not None for node in nodes)


def test_lost_push_is_recovered() -> None:
    cluster, nodes = mesh(2)
    stop = losing(cluster, "n0", "n1", m.Part)
    nodes[0].add("k", "lost")
    cluster.run(0.1)
    assert not cluster.equal()
    stop()
    cluster.until(cluster.equal, 5.0)


def test_a_push_that_overtakes_its_base_waits_for_it() -> None:
    cluster, nodes = mesh(3)
    cluster.lose = lambda one, two, message: (one, two) == ("n0", "n2") and isinstance(message, m.Part)
    nodes[0].add("k", "base")  # reaches only n1
    cluster.run(0.003)
    nodes[1].add("k", "on top")
    cluster.run(0.003)
    assert nodes[2].engine.ctx.counters["pushes_parked"] == 1
    assert nodes[2].live() == ["k/first"]
    cluster.until(cluster.equal, 1.0)  # pulled after the grace period


def test_writes_reach_a_partitioned_peer_through_a_third_node() -> None:
    cluster, nodes = mesh(3)
    cluster.cut("n0", "n2")
    cluster.run(5.0)
    for number in range(5):
        nodes[0].add("k", f"e{number}")
        cluster.run(0.5)
    cluster.until(cluster.equal, 3.0)


@pytest.mark.parametrize(("size", "windows"), [(1, TINY_WINDOW), (SMALL // 4, 1)], ids=["tiny", "larger"])
def test_pushes_in_flight_to_a_slow_peer_are_limited(size: int, windows: int) -> None:
    cluster, nodes = mesh(2)
    stop = losing(cluster, "n1", "n0", m.Credit)
    for number in range(20):
        nodes[0].add("k", f"e{number}".ljust(size))
        cluster.run(0.002)
    assert len(sent(cluster, m.Part)) == windows * nodes[0].tuning.credit_parts
    stop()
    cluster.until(cluster.equal, 10.0)


def test_delta_too_large_for_a_push_is_pulled_in_chunks() -> None:
    cluster, nodes = mesh(2, part_bytes=2048)
    for number in range(100):
        nodes[0].add("k", f"{number}".ljust(100))
    cluster.until(cluster.equal, 5.0)
    parts = [part for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part)]
    assert any(not part.push and not part.last for part in parts)
    assert len(sent(cluster, m.Pull)) == 1


@pytest.mark.long
def test_sparse_mesh_pushes_to_a_few_peers_and_reaches_all() -> None:
    cluster, nodes = mesh(12, full_mesh_max=4)
    before = cluster.now
    nodes[5].add("k", "news")
    cluster.run(nodes[5].config.push_delay + DELAY)
    pushes = [one for one in sent(cluster, m.Part) if isinstance(one[2], m.Part) and one[2].push]
    assert len(pushes) == nodes[5].tuning.fan_out
    cluster.until(cluster.equal, 3.0)
    rows = sum(part.rows.count for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part))
    assert rows <= 11 * 1.1  # hardly any row is sent to a node that has it
    assert cluster.now - before < 3.0


@pytest.mark.long
def test_sparse_mesh_sends_few_duplicate_rows() -> None:
    cluster, nodes = mesh(12, full_mesh_max=4)
    for number in range(5):
        for node in nodes:
            node.add("k", f"{node.name} {number}")
        cluster.run(0.1)
    cluster.until(cluster.equal, 5.0)
    rows = sum(part.rows.count for _, _, part in sent(cluster, m.Part) if isinstance(part, m.Part))
    assert rows <= 60 * 11 * 1.1
    pulls = [two for _, two, _ in sent(cluster, m.Pull)]
    assert len(pulls) < 12 * 30  # a few per second, whatever the write rate


def announced(cluster: Cluster) -> list[m.Announce]:
    return [message for _, _, message in cluster.sent if isinstance(message, m.Announce)]


def test_member_list_is_omitted_for_a_peer_that_has_the_same() -> None:
    cluster, nodes = mesh(3)
    cluster.run(2.0)
    assert announced(cluster) and not any(announce.members for announce in announced(cluster))
    assert len({announce.members_digest for announce in announced(cluster)}) == 1
    late = cluster.node("n3")
    late.start(join=(nodes[0].address,))
    cluster.until(lambda: late.engine.state == "member")
    cluster.run(3.0)
    assert any(announce.members for announce in announced(cluster))
    assert {len(node.store.identity.members()) for node in nodes} == {4}
    cluster.sent.clear()
    cluster.run(2.0)
    assert announced(cluster) and not any(announce.members for announce in announced(cluster))


def test_vector_with_an_unknown_list_digest_counts_only_once_the_list_arrives() -> None:
    cluster, nodes = mesh(2)
    engine, peer = nodes[0].engine, nodes[0].engine.ctx.peers["n1"]
    assert peer.link is not None
    counted = engine.ctx.replica.announced[BUCKET]
    counted.clear()
    announce = m.Announce(
        node="n1", start=peer.start, actor=peer.actor, wall_ms=cluster.wall_ms(), seq=peer.announce_seq + 1,
        members_digest=99, buckets=(m.BucketClocks(BUCKET, dict(peer.clock[BUCKET]), dict(peer.synced[BUCKET])),),
    )  # fmt: skip
    engine.receive(peer.link.number, announce, cluster.now, cluster.wall_ms())
    assert counted == {} and engine.ctx.counters["announcements_unlisted"] == 1
    engine.ctx.clock_advanced(BUCKET)
    assert counted == {}  # nor when the local version vector advances
    members = tuple(nodes[1].store.identity.members().values())
    listed = msgspec.structs.replace(announce, seq=announce.seq + 1, members=members, buckets=())
    engine.receive(peer.link.number, listed, cluster.now, cluster.wall_ms())
    assert counted == {"n1": peer.synced[BUCKET]}


@pytest.mark.parametrize("kind", [m.Announce, m.Credit, m.Pull, m.Part])
def test_temporary_loss_of_one_message_type_only_delays(kind: type[m.Message]) -> None:
    cluster, nodes = mesh(3)
    stop = losing(cluster, "n0", "n1", kind)
    for number in range(10):
        nodes[number % 3].add("k", f"e{number}")
        cluster.run(0.3)
    stop()
    nodes[0].add("k", "last")
    cluster.until(cluster.equal, 20.0)
    nodes[0].remove("k", "last")
    cluster.until(lambda: all(len(node.rows()) == len(node.live()) for node in nodes), 60.0)


def test_bucket_beyond_buckets_max_is_not_created() -> None:
    cluster, nodes = mesh(2)
    engine = nodes[1].engine
    nodes[1].store.buckets.names_max = lambda: 1  # type: ignore[method-assign]
    nodes[0].store.transact("more", lambda txn: txn.put(b"k\0f", _flag(txn)))
    nodes[0].engine.local(cluster.now, ["more"])
    cluster.wake(nodes[0])
    cluster.run(3.0)
    assert nodes[1].store.buckets.names() == [BUCKET]
    assert engine.ctx.counters["too_many_buckets"] > 0


def _flag(txn):  # type: ignore[no-untyped-def]
    from crdtsync import kernels

    return kernels.presence_add(None, *txn.next_event())


@pytest.mark.parametrize(("size", "waiting"), [(1, 5), (SMALL // 4, 1)], ids=["tiny", "larger"])
def test_acknowledgements_can_wait_until_half_of_the_window_is_used(size: int, waiting: int) -> None:
    cluster, (writer, reader) = mesh(2)
    pushes: list[m.Message] = []
    cluster.lose = lambda one, two, message: isinstance(message, m.Part) and not pushes.append(message)
    for number in range(waiting + 1):
        writer.add("k", f"e{number}".ljust(size))
        cluster.run(0.001)
    engine, answers = reader.engine, []
    (link,), wakeup = engine.ctx.links, engine.next_wakeup()
    for push in pushes:
        engine.receive(link, push, cluster.now, engine.ctx.wall_ms)
        answers.append(engine.can_wait(wakeup))
    assert answers == [True] * waiting + [False]
    assert len(engine.take_effects()) == waiting + 1
    assert engine.can_wait(wakeup)

    engine.ctx.persist()
    assert not engine.can_wait(wakeup)
    engine.take_effects()
    engine.local(cluster.now)
    assert not engine.can_wait(wakeup)
