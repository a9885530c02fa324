"""Replication's memory use is bounded in bytes.

On the receiver: dirty rows, staged rows of unfinished transfers, and buffered pushes. On the sender: the deltas read
for all peers together.
"""

from __future__ import annotations

import itertools

import pytest

from crdtsync import kernels
from crdtsync.clocks.hybrid import stamp_of_ms
from crdtsync.clocks.vector import covers
from crdtsync.replication import messages as m
from crdtsync.replication import replica as verdicts
from crdtsync.replication.replica import Incoming, OutgoingDelta
from crdtsync.replication.sync import transfers
from crdtsync.replication.sync.delta_cache import DeltaRead
from crdtsync.replication.sync.reorder_buffer import PARKED_MAX, BufferedPush, ReorderBuffer
from tests.replication.cluster import BUCKET, Cluster, Node, linked, row_key
from tests.replication.test_gossip import mesh, sent

pytestmark = pytest.mark.slow


def fill(node: Node, count: int, name: str = "k", bucket: str = BUCKET) -> None:
    """Write `count` elements of 100 bytes, one per transaction."""
    for number in range(count):
        key = row_key(name, f"{number}".ljust(100))
        node.store.transact(
            bucket, lambda txn, key=key: txn.put(key, kernels.presence_add(txn.get(key), *txn.next_event()))
        )


def aborts(cluster: Cluster, code: str) -> int:
    return sum(isinstance(message, m.Abort) and message.code == code for _, _, message in cluster.sent)


@pytest.mark.long
def test_pushes_are_refused_until_a_checkpoint_frees_memory() -> None:
    cluster, (writer, reader) = mesh(2, dirty_bytes_max=20_000)
    for number in range(200):
        writer.add("k", f"{number}".ljust(100))
        writer.store.checkpoint()  # the writer keeps up with checkpoints; the reader does not
        cluster.run(0.01)
    cluster.run(2.0)
    assert not reader.store.applier.has_room()
    assert reader.store.core.dirty < 20_000 + 2_000, "at most the bound plus one push"
    assert reader.engine.ctx.counters["overloaded"] > 0 and aborts(cluster, "busy") > 0
    while not cluster.equal():
        reader.store.checkpoint()
        cluster.run(1.0)
    assert len(reader.live()) == 201


def test_a_push_that_has_to_wait_for_a_checkpoint_is_counted_and_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    cluster, (writer, reader) = mesh(2, dirty_bytes_max=20_000)
    for turn in range(4):
        fill(writer, 30, f"k{turn}")
        writer.store.checkpoint()
        cluster.run(0.01)
    assert reader.engine.ctx.counters["overloaded"] > 0 and aborts(cluster, "busy") > 0
    assert "waiting for a checkpoint" not in caplog.text


def test_nothing_is_pulled_until_a_checkpoint_frees_memory() -> None:
    cluster, (server, reader) = mesh(2, dirty_bytes_max=20_000)
    cluster.cut("n0", "n1")
    for _ in range(5):
        fill(server, 30)
        server.store.checkpoint()
    number = 0
    while reader.store.applier.has_room():
        fill(reader, 1, f"mine{number}")
        number += 1
    cluster.sent.clear()
    cluster.heal()
    cluster.until(lambda: reader.engine.ctx.counters["pulls_held_back"] > 3, 20.0)
    assert not [one for one, _, _ in sent(cluster, m.Pull) if one == "n1"]
    reader.store.checkpoint()
    cluster.until(cluster.equal, 20.0)


def test_snapshot_resumes_after_running_out_of_memory() -> None:
    small = {"transfer_bytes_max": 2_000, "part_bytes": 1_000}
    cluster, (server, reader) = mesh(2, dirty_bytes_max=30_000, checkpoint_bytes=1 << 30, **small)
    cluster.cut("n0", "n1")
    for number in range(4):
        fill(server, 40, f"k{number}")
        server.store.checkpoint()
    cluster.heal()
    cluster.until(lambda: not reader.store.applier.has_room(), 20.0)
    cluster.run(3.0)
    assert reader.store.core.dirty < 30_000 + 10_000, "at most the bound plus one chunk"
    assert not cluster.equal()
    staging = reader.store.staging.progress(BUCKET)
    assert staging is not None
    begun = staging[0]
    for _ in range(50):
        reader.store.checkpoint()
        cluster.run(0.5)
        staging = reader.store.staging.progress(BUCKET)
        assert staging is None or staging[0] == begun, "the snapshot must not restart"
        if cluster.equal():
            break
    assert cluster.equal()


def test_concurrent_transfers_share_a_bound_and_one_always_proceeds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.replication.sync.transfers.STAGED_BYTES_MAX", 6_000)
    cluster, (server, reader) = mesh(2, part_bytes=1_000)
    cluster.cut("n0", "n1")
    names = ["b0", "b1", "b2"]
    for name in names:
        fill(server, 40, bucket=name)  # about 5,000 bytes each
    most = [0]

    def track_peak(one: str, two: str, message: m.Message) -> bool:
        most[0] = max(most[0], reader.engine.transfers.staged_bytes())
        return False

    cluster.lose = track_peak
    cluster.heal()
    cluster.until(
        lambda: all(reader.store.buckets.clock(name) == server.store.buckets.clock(name) for name in names), 60.0
    )
    counters = reader.engine.ctx.counters
    assert counters["transfers_held_back"] + counters["pulls_held_back"] > 0
    assert 0 < most[0] <= 6_000


def test_transfer_larger_than_the_bound_proceeds_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.replication.sync.transfers.STAGED_BYTES_MAX", 2_000)
    cluster, (server, reader) = mesh(2, part_bytes=1_000)
    cluster.cut("n0", "n1")
    fill(server, 80)
    cluster.heal()
    cluster.until(cluster.equal, 60.0)
    assert reader.engine.ctx.counters["transfers_held_back"] == 0


def parked(bucket: str, number: int, size: int) -> BufferedPush:
    rows = m.PackedRows((), 1, b"", bytes(size))
    fields = {"base": {}, "rows": rows, "last": True, "push": True, "node": "n", "start": 1, "number": 0}
    return BufferedPush(None, None, m.Part(transfer=number, bucket=bucket, **fields), Incoming())  # type: ignore[arg-type]


def numbers(waiting: list[BufferedPush]) -> list[int]:
    return [one.part.transfer for one in waiting]


def test_buffered_pushes_are_bounded_by_count_and_bytes() -> None:
    parking = ReorderBuffer(1_000)
    assert [parking.add(parked("a", n, 1)) for n in range(PARKED_MAX)] == [[]] * PARKED_MAX
    assert numbers(parking.add(parked("a", 100, 1))) == [0], "the oldest push is dropped"
    assert parking.most() == parking.bytes == PARKED_MAX
    parking.clear()
    for n in range(3):
        assert parking.add(parked("a", n, 300)) == []
    assert numbers(parking.add(parked("a", 3, 600))) == [0, 1]
    assert numbers(parking.add(parked("b", 4, 200))) == [4], "a push does not displace those of another bucket"
    assert numbers(parking.of("a")) == [2, 3] and parking.of("b") == [] and parking.bytes == 900
    taken = parking.take("a")
    assert parking.bytes == 0 and parking.take("a") == []
    parking.add(parked("a", 5, 10))
    parking.put_back("a", taken[1:])
    assert numbers(parking.of("a")) == [5, 3] and parking.bytes == 610


def test_push_too_large_to_buffer_is_refused_and_pulled_instead() -> None:
    cluster, nodes = mesh(3, parked_bytes_max=50)
    cluster.lose = lambda one, two, message: (one, two) == ("n0", "n2") and isinstance(message, m.Part)
    nodes[0].add("k", "base")  # reaches only n1
    cluster.run(0.003)
    nodes[1].add("k", "on top".ljust(100))
    cluster.run(0.003)
    counters = nodes[2].engine.ctx.counters
    assert counters["pushes_parked_refused"] == 1 and aborts(cluster, verdicts.STALE_BASE) == 1
    assert nodes[2].engine.gossip.parked.bytes == 0
    cluster.until(cluster.equal, 5.0)


SERVED = 100  # elements of 100 bytes that every reader lacks


def lacking(count: int, alike: bool, **settings: object) -> tuple[Cluster, Node, list[Node]]:
    """Return a server and readers that lack the same rows. Unless `alike`, each reader also has a row of its own."""
    cluster, (server, *readers) = mesh(count + 1, part_bytes=1024, **settings)
    names = [node.name for node in (server, *readers)]
    for one, two in itertools.combinations(names, 2):
        cluster.cut(one, two)
    fill(server, SERVED)
    for reader in readers:
        fill(reader, 0 if alike else 1, reader.name)
    cluster.run(5.0)
    cluster.rate = 5_000.0  # each transfer takes two seconds
    for reader in readers:
        cluster.cuts.discard(frozenset((server.name, reader.name)))
    return cluster, server, readers


def unsent(server: Node) -> int:
    """Return the bytes of rows that the server holds in memory for sending."""
    sources = [served.source for served in server.engine.transfers.served.values()]
    parts = {id(part): part for source in sources if isinstance(source, OutgoingDelta) for part in source._columns}
    return sum(part.size() for part in parts.values())


def served(server: Node) -> list[str]:
    """Return the names of the peers that are being sent chunks."""
    return [one.peer.node for one in server.engine.transfers.served.values() if one.parts]


@pytest.mark.long
def test_delta_that_many_peers_lack_is_read_once() -> None:
    cluster, server, readers = lacking(5, alike=True)
    most = 0
    while not cluster.equal():
        cluster.run(0.01)
        most = max(most, len(served(server)))
        assert unsent(server) < 1.5 * 100 * SERVED
    assert most == len(readers), "all readers are served at once"
    assert server.engine.ctx.counters["pulls_put_off"] == 0


@pytest.mark.long
def test_peers_that_need_different_deltas_take_turns() -> None:
    cluster, server, readers = lacking(5, alike=False, served_bytes_max=1)
    most = 0
    while not all(len(reader.live()) > SERVED for reader in readers):
        cluster.run(0.01)
        most = max(most, unsent(server))
        assert cluster.now < 200.0, "a reader is starved"
    assert 50 * SERVED < most < 1.5 * 100 * SERVED


def test_disconnected_peer_frees_its_slot() -> None:
    cluster, server, readers = lacking(3, alike=False, served_bytes_max=1)
    cluster.rate = 1_000.0
    cluster.until(lambda: len(server.engine.transfers.served) == len(readers), 5.0)
    for _ in readers:
        cluster.until(lambda: bool(served(server)), 1.0)
        (name,) = served(server)
        cluster.cut(server.name, name)


def parts_slowly(cluster: Cluster, *names: str, rate: float = 200.0) -> None:
    """Limit chunks to the named nodes to `rate` bytes/s, and keep all other traffic fast."""
    send = cluster.send

    def by_link(sender: Node, link: int, message: m.Message) -> bool:
        far = cluster.ends.get(sender.links.get(link, 0))
        slow = far is not None and far.name in names and isinstance(message, m.Part)
        cluster.rate = rate if slow else 1e6
        return send(sender, link, message)

    cluster.send = by_link  # type: ignore[method-assign]


@pytest.mark.parametrize("before", [False, True])
@pytest.mark.parametrize("own", [0, 1])
def test_joiner_does_not_wait_for_delta_memory(before: bool, own: int) -> None:
    """A waiting joiner would time out. It lacks every row, so a snapshot costs no more than a delta.

    With `before`, it must not wait to share a read with an earlier joiner, for which no delta is being read.
    """
    cluster, server, _ = lacking(1, alike=False, served_bytes_max=1)
    parts_slowly(cluster, "n1", "first")
    cluster.until(lambda: bool(served(server)), 2.0)
    first, joiner = cluster.node("first"), cluster.node("j")
    for one, two in itertools.combinations(("n1", "first", "j"), 2):
        cluster.cut(one, two)
    if own:  # it ran standalone before
        joiner.start()
        joiner.add("mine", "1")
        joiner.kill()
    if before:
        first.start(join=(server.address,))
        cluster.until(lambda: "first" in served(server), 5.0)
    joiner.start(join=(server.address,))
    cluster.until(lambda: joiner.engine.state == "member", 5.0)
    assert unsent(server) > 0, "the slow transfer is still running"


def test_end_of_a_snapshot_does_not_wait_for_delta_memory() -> None:
    """More than one chunk is written during the snapshot. The joiner must not time out waiting for that delta."""
    cluster, server, _ = lacking(1, alike=False, served_bytes_max=1)
    parts_slowly(cluster, "n1")
    cluster.until(lambda: bool(served(server)), 2.0)
    joiner = cluster.node("j")
    cluster.cut("n1", "j")
    written: list[bool] = []

    def write(one: str, two: str, message: m.Message) -> bool:
        if two == "j" and isinstance(message, m.Part) and message.scan and message.last and not written:
            written.append(True)
            cluster.at(0.0, lambda: fill(server, 60, "later"))
        return False

    cluster.lose = write
    joiner.start(join=(server.address,))
    cluster.until(lambda: joiner.engine.state == "member", 5.0)
    assert written and joiner.engine.ctx.counters["scans_followed_up"] > 0
    assert unsent(server) > 0, "the slow transfer is still running"


@pytest.mark.long
def test_empty_replicas_stop_waiting_when_delta_memory_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two empty peers arrive during a read for a third. They must not wait to share a read that never starts."""
    monkeypatch.setattr(transfers, "SLICE_PAUSE", 0.05)
    cluster, (server, first, *others) = mesh(4, part_bytes=1024, served_bytes_max=1)
    for one, two in itertools.combinations(cluster.nodes, 2):
        cluster.cut(one, two)
    fill(server, SERVED, bucket="b")
    fill(first, 1, bucket="b")
    parts_slowly(cluster, first.name)
    under_way = server.engine.transfers.served
    cluster.cuts.discard(frozenset((server.name, first.name)))
    cluster.until(lambda: any(one.reading is not None and one.reading.under_way for one in under_way.values()), 5.0)
    for other in others:
        cluster.cuts.discard(frozenset((server.name, other.name)))
        cluster.dial(other, server.address)
    cluster.until(lambda: sum(one.waits for one in under_way.values()) == len(others), 1.0)
    cluster.until(
        lambda: all(other.store.buckets.clock("b") == server.store.buckets.clock("b") for other in others), 4.0
    )


@pytest.mark.long
def test_slow_peer_leaves_delta_memory_for_others() -> None:
    """A slow peer that is far behind on many buckets must not block others that need more than one chunk."""
    cluster, (server, slow, fast) = mesh(3, part_bytes=1024, served_bytes_max=30_000)
    for one, two in itertools.combinations(cluster.nodes, 2):
        cluster.cut(one, two)
    buckets = [f"b{number}" for number in range(8)]
    for bucket in buckets:
        fill(server, 70, bucket=bucket)
        for reader in (slow, fast):
            fill(reader, 1, reader.name, bucket=bucket)
    parts_slowly(cluster, slow.name, rate=2_000.0)
    cluster.cuts.discard(frozenset((server.name, slow.name)))
    cluster.run(10.0)
    assert 0 < unsent(server) < 20_000
    cluster.cuts.discard(frozenset((server.name, fast.name)))
    cluster.until(lambda: linked(server, fast))
    cluster.until(
        lambda: all(covers(fast.store.buckets.clock(name), server.store.buckets.clock(name)) for name in buckets), 2.0
    )
    assert unsent(server) > 0, "the slow transfer is still running"


def test_delta_read_before_tombstones_were_collected_is_not_shared() -> None:
    """A repair that ended with such a delta would lose a deletion silently."""
    cluster, (server, _) = mesh(2)
    server.add("k", "gone")
    server.remove("k", "gone")
    rows, clock = len(server.rows()), {}
    cluster.until(cluster.equal)
    reading = DeltaRead(server.engine.ctx.replica, BUCKET, clock, 1 << 20)
    while not reading.done:
        reading.turn()
    before = server.store.buckets.clock(BUCKET)
    assert reading.serves(BUCKET, clock, 1 << 20)
    cluster.until(lambda: len(server.rows()) < rows)
    assert server.store.buckets.clock(BUCKET) == before
    assert not reading.serves(BUCKET, clock, 1 << 20)


def test_delta_read_before_a_register_was_collected_is_not_shared() -> None:
    """The register's timestamp was in the future, so collecting it moves only the stamp floor, not the GC horizon."""
    cluster, (server, _) = mesh(2)
    ahead, behind = b"ahead\0l", b"behind\0l"

    def delete(key: bytes, ahead_ms: int) -> None:
        stamp = stamp_of_ms(cluster.wall_ms() + ahead_ms)
        server.write(lambda txn: txn.put(key, kernels.latest_set(txn.get(key), *txn.next_event(), stamp, None)))

    delete(ahead, 8000)
    delete(behind, 0)
    cluster.until(lambda: behind not in dict(server.rows()))
    assert ahead in dict(server.rows())
    reading = DeltaRead(server.engine.ctx.replica, BUCKET, {}, 1 << 20)
    while not reading.done:
        reading.turn()
    floor = server.store.buckets.floor(BUCKET)
    assert reading.serves(BUCKET, {}, 1 << 20)
    cluster.until(lambda: ahead not in dict(server.rows()))
    assert server.store.buckets.floor(BUCKET) == floor
    assert not reading.serves(BUCKET, {}, 1 << 20)
