"""A busy writer sends few and large pushes, nobody pulls what they carry, and a single write does not wait."""

from __future__ import annotations

from typing import Any

import pytest

from crdtsync import kernels
from crdtsync.replication import messages as m
from crdtsync.replication.sync.gossip import SMALL
from tests.replication.cluster import DELAY, Cluster, Node, row_key
from tests.replication.test_gossip import losing, mesh, sent

ROWS = 100  # of a large push
FAR = 0.05  # seconds that a message takes between distant nodes


def write_many(node: Node, name: str = "k", count: int = ROWS) -> None:
    """Add the same long elements to a set again, in one transaction."""
    keys = [row_key(name, str(number).ljust(2 * SMALL // ROWS)) for number in range(count)]
    node.write(lambda txn: [txn.put(key, kernels.presence_add(txn.get(key), *txn.next_event())) for key in keys])


def pushes(cluster: Cluster, sender: str, receiver: str) -> list[m.Part]:
    between = [part for one, two, part in cluster.sent if (one, two) == (sender, receiver)]
    return [part for part in between if isinstance(part, m.Part) and part.push]


def test_rows_that_are_overwritten_behind_a_large_push_are_sent_once() -> None:
    cluster, (writer, _) = mesh(2)
    cluster.delay = FAR
    for _ in range(10):
        write_many(writer)
        cluster.run(FAR / 10)
    cluster.until(cluster.equal, 4 * FAR)
    assert [part.rows.count for part in pushes(cluster, "n0", "n1")] == [ROWS, ROWS]


@pytest.mark.parametrize(("names", "is_collected"), [("aa", True), ("ab", False)], ids=["overwritten", "distinct"])
def test_the_next_push_is_collected_longer_only_after_one_of_overwritten_rows(names: str, is_collected: bool) -> None:
    cluster, (writer, _) = mesh(2, pull_interval=100.0)
    cluster.delay = FAR
    for name in names:
        write_many(writer, name)
    cluster.run(2.5 * FAR)
    assert cluster.equal()
    write_many(writer, "a")
    cluster.run(2 * FAR)
    assert cluster.equal() != is_collected
    cluster.until(cluster.equal, 4 * FAR)
    assert len(pushes(cluster, "n0", "n1")) == 2 and not sent(cluster, m.Pull)


def test_a_single_write_does_not_wait_after_a_push_of_overwritten_rows() -> None:
    cluster, (writer, _) = mesh(2)
    cluster.delay = FAR
    write_many(writer)
    write_many(writer)
    cluster.run(2.5 * FAR)
    writer.add("k", "single")
    cluster.run(DELAY)
    assert [part.rows.count for part in pushes(cluster, "n0", "n1")] == [ROWS, 1]


def test_a_single_write_does_not_wait_for_a_large_push() -> None:
    cluster, (writer, _) = mesh(2)
    cluster.delay = FAR
    write_many(writer)
    cluster.run(DELAY)
    writer.add("k", "single")
    cluster.run(DELAY)
    assert [part.rows.count for part in pushes(cluster, "n0", "n1")] == [ROWS, 1]


def test_a_slow_peer_does_not_delay_the_others() -> None:
    cluster, (writer, fast, _) = mesh(3)
    losing(cluster, "n2", "n0", m.Credit)
    for number in range(8):
        write_many(writer, f"set{number}")
        cluster.run(4 * DELAY)
        assert fast.live() == writer.live()


def test_the_collected_rows_may_fill_a_window_of_chunks() -> None:
    cluster, (writer, _) = mesh(2, part_bytes=3 * SMALL)
    cluster.delay = FAR
    for number in range(4):
        write_many(writer, f"set{number}")
        cluster.run(DELAY)
    cluster.until(cluster.equal, 4 * FAR)
    assert [part.rows.count for part in pushes(cluster, "n0", "n1")] == [ROWS, 3 * ROWS]


@pytest.mark.parametrize(("delay", "idle", "is_pushed"), [(DELAY, 0, True), (FAR, 0, False), (DELAY, 2.5, False)])
def test_only_a_peer_that_has_just_proved_fast_gets_a_larger_push(delay: float, idle: float, is_pushed: bool) -> None:
    cluster, (writer, _) = mesh(2, part_bytes=3 * SMALL)
    cluster.delay = delay
    write_many(writer)
    cluster.run(4 * delay + idle)
    write_many(writer, "backlog", 10 * ROWS)
    cluster.until(cluster.equal, 5.0)
    assert [part.rows.count for part in pushes(cluster, "n0", "n1")] == [ROWS, 10 * ROWS][: 1 + is_pushed]


def test_a_push_that_does_not_fit_behind_another_waits_instead_of_being_pulled() -> None:
    cluster, (writer, _) = mesh(2, part_bytes=3 * SMALL)
    cluster.delay = FAR
    writer.engine.transfers.bytes_in_flight_max = lambda: 12 * SMALL  # type: ignore[method-assign]
    writer.engine.gossip.busy_until["default"] = float("inf")
    write_many(writer, "first", 4 * ROWS)
    cluster.run(DELAY)
    keys = [row_key("second", str(number).ljust(SMALL // 8)) for number in range(40)]  # few events, so not collected
    writer.write(lambda txn: [txn.put(key, kernels.presence_add(None, *txn.next_event())) for key in keys])
    cluster.until(cluster.equal, 4 * FAR)
    assert [part.rows.count for part in pushes(cluster, "n0", "n1")] == [4 * ROWS, 40] and not sent(cluster, m.Pull)


def test_distant_busy_writers_are_not_pulled_from_once_their_pushes_have_been_timed() -> None:
    cluster, nodes = mesh(2, heartbeat_interval=0.5, pull_interval=0.5)
    cluster.delay = 0.3
    for turn in range(60):
        for node in nodes:
            write_many(node, node.name)
        cluster.run(0.1)
        if turn == 20:
            cluster.sent.clear()
    assert not sent(cluster, m.Pull)


def test_busy_writers_are_not_pulled_from_and_read_each_push_once() -> None:
    cluster, nodes = mesh(3, heartbeat_interval=0.2, pull_interval=0.2)
    cluster.delay = FAR
    for _ in range(20):
        for node in nodes:
            write_many(node, node.name)
        cluster.run(FAR * 0.7)
    cluster.until(cluster.equal, 4 * FAR)
    assert not sent(cluster, m.Pull)
    first, second = pushes(cluster, "n0", "n1"), pushes(cluster, "n0", "n2")
    assert all(one is other and one.rows.count == ROWS for one, other in zip(first, second, strict=True))


def test_a_lost_push_of_a_busy_bucket_is_recovered() -> None:
    cluster, (writer, _) = mesh(2)
    write_many(writer)
    cluster.run(4 * DELAY)
    stop = losing(cluster, "n0", "n1", m.Part)
    write_many(writer, "lost")
    cluster.run(4 * DELAY)
    stop()
    write_many(writer, "collected")
    cluster.until(cluster.equal, 3.0)


def test_a_delta_that_was_too_large_is_not_read_again_until_the_peer_has_pulled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, (writer, _) = mesh(2, part_bytes=2048)
    push, reads = writer.engine.ctx.replica.push, list[Any]()
    monkeypatch.setattr(writer.engine.ctx.replica, "push", lambda *given: reads.append(given) or push(*given))
    stop = losing(cluster, "n1", "n0", m.Pull)
    write_many(writer)
    cluster.run(3.0)
    assert len(reads) == 1
    stop()
    cluster.until(cluster.equal, 20.0)
    writer.add("k", "single")
    cluster.run(3 * DELAY)
    assert cluster.equal() and len(pushes(cluster, "n0", "n1")) == 1


def test_a_closing_node_does_not_collect_its_last_push():
    cluster, (writer, _) = mesh(2, pull_interval=100.0)
    cluster.delay = 0.05
    write_many(writer, "a")
    write_many(writer, "a")
    cluster.run(2.5 * cluster.delay)
    write_many(writer, "a")
    writer.engine.close(cluster.now)
    cluster.run(2 * cluster.delay)
    assert cluster.equal()
