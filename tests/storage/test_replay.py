"""An edge node that is behind the GC horizon fetches its bucket again, and each of its unsent writes counts once."""

from __future__ import annotations

import itertools
import logging
from pathlib import Path
from typing import Any

import pytest

from crdtsync.clocks.hybrid import ms_of_stamp, written_ms
from crdtsync.devtools.sim.disk import SimCrash
from crdtsync.errors import BadTransfer, DiskFull, InvariantViolated, RowDamaged, TokenTooOld
from crdtsync.kernels import row_latest
from crdtsync.rows import values
from crdtsync.rows.packed import PackedRows
from crdtsync.storage.bucket import HIDDEN, Bucket
from crdtsync.storage.feed.changes import LogScan
from crdtsync.storage.integrity.check import check
from crdtsync.storage.sync import replay
from crdtsync.storage.table.encoding import ROWS, physical
from tests.lengths import fault_points
from tests.storage.edges import BUCKET, NEVER, Machine, Time, agree, decoded, gossip, read, refetch, send, sync
from tests.storage.helpers import (
    NO_BOUND,
    PART,
    add,
    bucket_of,
    check_invariants,
    element,
    increment,
    open_store,
    publish,
    register,
    remove,
    reset,
    rows_of,
    set_register,
    set_values,
)

both_transfers = pytest.mark.parametrize("by_snapshot", [False, True], ids=["delta", "snapshot"])


def pair() -> tuple[Machine, Machine]:
    time = Time()
    return Machine("edge", time), Machine("server", time)


def expire(server: Machine) -> None:
    """Raise the server's GC horizon and stamp floor beyond what any edge has seen."""
    server.write(set_register, "temporary", 1)
    server.write(set_register, "temporary", None, delete=True)
    assert server.collect()


def expired() -> tuple[Machine, Machine]:
    """Return an edge with unsent rows of every kind, and a server that has collected their earlier states."""
    edge, server = pair()
    for name in ("kept", "removed there", "removed here"):
        edge.write(add, "s", name)
    edge.write(increment, "c", 10)
    edge.write(set_register, "deleted there", 1)
    sync(edge, server)
    edge.write(add, "s", "new")
    edge.write(remove, "s", "removed here")
    edge.write(increment, "c", 3)
    edge.write(set_register, "r", "unsent")
    edge.write(set_values, "v", "mine")
    server.write(remove, "s", "removed there")
    server.write(reset, "c")
    server.write(increment, "c", 100)
    server.write(set_register, "deleted there", None, delete=True)
    server.write(set_values, "v", "theirs")
    expire(server)
    edge.store.flush()
    server.store.flush()
    return edge, server


REPLAYED = {
    element("s", "kept"): True,
    element("s", "new"): True,
    b"c\0p": 103,
    register("r"): values.encode("unsent"),
    b"v\0v": sorted(map(values.encode, ["mine", "theirs"])),
}


def notes_of(edge: Machine) -> Bucket:
    [notes] = [bucket for bucket in edge.store.core.numbered.values() if bucket.state == HIDDEN]
    return notes


def corrupt(edge: Machine, bucket: Bucket, rowkey: bytes) -> None:
    edge.store.checkpoint()
    at, rows = physical(bucket.number, rowkey), edge.disk.map.database(ROWS)
    rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))
    edge.store.core.renew_reader()
    bucket.cache.clear()


# -- the swap


@both_transfers
def test_unsent_writes_survive_and_deleted_rows_do_not(by_snapshot: bool) -> None:
    edge, server = expired()
    actor, notified = edge.store.identity.actor(), set[bytes]()
    before = rows_of(edge.store)
    edge.store.core.on_change.append(lambda bucket, keys, local: notified.update(keys))
    assert refetch(edge, server, by_snapshot).rescued == 0
    assert edge.contents() == REPLAYED and not edge.store.resync.is_pending(BUCKET)
    after = rows_of(edge.store)
    assert notified == {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}
    assert edge.store.identity.actor() == actor and edge.store.counters["replays"] == 1
    check_invariants(edge.store)
    sync(edge, server)
    assert server.contents() == REPLAYED and agree(edge, server) and not edge.rescued()


@both_transfers
def test_readers_see_the_old_state_or_the_new_one_and_writes_meanwhile_are_kept(by_snapshot: bool) -> None:
    edge, server = expired()
    seen: list[tuple[int, bool]] = []

    def use() -> None:
        seen.append((edge.count("c") - edge.count("d"), element("s", "removed there") in edge.contents()))
        if len(seen) < 40:
            edge.write(lambda txn: [increment(txn, "c"), increment(txn, "d"), set_register(txn, "last", len(seen))])

    edge.store.core.on_change.append(lambda bucket, keys, local: None)  # so that the new rows are announced in slices
    edge.store.core.let_others_in = use  # type: ignore[method-assign]
    refetch(edge, server, by_snapshot)
    assert list(dict.fromkeys(seen)) == [(13, True), (103, False)]
    edge.store.core.let_others_in = lambda: None  # type: ignore[method-assign]
    sync(edge, server)
    written = min(len(seen), 39)
    assert (server.count("c"), server.count("d")) == (103 + written, written)
    assert server.contents()[register("last")] == values.encode(written) and agree(edge, server)


@pytest.mark.long
@pytest.mark.parametrize("power", [False, True], ids=["kill", "power cut"])
@both_transfers
def test_a_crash_leaves_the_old_state_or_the_new_one(by_snapshot: bool, power: bool) -> None:
    states = []
    for point in itertools.count(1):
        edge, server = expired()
        before = edge.contents()
        edge.store.core.let_others_in = edge.store.checkpoint  # type: ignore[method-assign,assignment]
        edge.disk.end_after(point, power)
        try:
            refetch(edge, server, by_snapshot)
            edge.store.flush()
            break
        except SimCrash:
            edge.restart(power)
        assert edge.contents() in (before, REPLAYED)
        states.append(edge.contents() == REPLAYED)
        check_invariants(edge.store)
        sync(edge, server, by_snapshot)
        assert server.contents() == REPLAYED and agree(edge, server) and not edge.rescued()
    assert not states[0] and states[-1]


def test_a_full_disk_leaves_the_bucket_marked_and_its_snapshot_is_not_reused() -> None:
    edge, server = expired()
    before, put_rows = edge.contents(), edge.store.staging.put_rows

    def refuse(*arguments: Any) -> None:
        raise DiskFull("no room")

    def put_then_fill(hidden: Bucket, *arguments: Any) -> None:
        put_rows(hidden, *arguments)
        if "replay" in (hidden.staged or {}):
            patched.setattr(edge.store.wal.journal, "append", refuse)

    with pytest.MonkeyPatch.context() as patched, pytest.raises(DiskFull):
        patched.setattr(edge.store.staging, "put_rows", put_then_fill)
        refetch(edge, server)
    assert edge.contents() == before and edge.store.resync.is_pending(BUCKET)
    delta = read(server, {})
    with pytest.raises(BadTransfer, match="replay that failed"):
        edge.store.installer.replace(BUCKET, decoded(server, edge, delta), delta.target, delta.floor, 0, {})
    assert edge.store.staging.names() == []
    sync(edge, server)
    assert server.contents() == REPLAYED


def test_a_copy_that_lacks_a_collected_deletion_is_refused() -> None:
    edge, server = pair()
    server.write(add, "s", 1)
    stale = server.clone()
    server.write(remove, "s", 1)
    server.collect()
    sync(edge, server)
    with pytest.raises(BadTransfer, match="behind this node's GC horizon"):
        refetch(edge, stale)
    assert edge.contents() == {} and edge.store.resync.is_pending(BUCKET)


def test_a_feed_cannot_pass_a_tombstone_that_the_replay_has_discarded() -> None:
    edge, server = pair()
    server.write(add, "s", 1)
    sync(edge, server)
    position = edge.clock
    server.write(remove, "s", 1)
    sync(edge, server)
    assert server.collect()
    refetch(edge, server)
    with edge.store.lock, pytest.raises(TokenTooOld):
        LogScan(edge.store, BUCKET, b"", False, position, 10)


def test_a_full_resync_can_take_the_place_of_a_replay() -> None:
    edge, server = expired()
    edge.store.replay.begin(BUCKET)
    edge.store.resync.begin(BUCKET)
    assert refetch(edge, server).rescued == 5 and agree(edge, server)


@pytest.mark.parametrize(("row", "rescued"), [("kept", 0), ("new", 4)], ids=["sent", "unsent"])
def test_a_corrupt_row_stops_the_replay_only_if_it_is_unsent(row: str, rescued: int) -> None:
    edge, server = expired()
    corrupt(edge, bucket_of(edge.store), element("s", row))
    if rescued:
        with pytest.raises(RowDamaged):  # the replay itself finds it
            refetch(edge, server)
    assert refetch(edge, server).rescued == rescued
    sync(edge, server)
    assert agree(edge, server) and (edge.contents() == REPLAYED) == (not rescued)


# -- exactly once


def test_clones_and_old_copies_replay_each_write_once() -> None:
    edge, server = expired()
    clone, old = edge.clone(), edge.clone()
    refetch(edge, server)
    refetch(clone, server)
    sync(edge, server)
    sync(clone, server)
    assert server.contents() == REPLAYED
    server.write(lambda txn: [reset(txn, "c"), remove(txn, "s", "new"), set_register(txn, "r", None, delete=True)])
    server.collect()
    expected = server.contents()
    sync(old, server)
    assert old.contents() == server.contents() == expected and not old.rescued()


@pytest.mark.parametrize("acknowledged", [False, True])
def test_writes_that_a_server_got_before_it_was_cut_off_count_once(acknowledged: bool) -> None:
    edge, server = pair()
    other = Machine("other", edge.time)
    edge.write(increment, "c", 10)
    sync(edge, server)
    server.write(reset, "c")
    gossip(server, other)
    expire(server)
    edge.write(increment, "c", 3)
    send(edge, other)
    edge.store.replay.note_acknowledged(BUCKET, other.clock)  # does not count: the edge lacks the reset
    if acknowledged:
        sync(edge, other)
    edge.write(increment, "c", 1)
    edge.store.replay.note_sent(BUCKET, read(edge, other.clock).parts, other.clock, edge.clock)
    edge.restart()
    sync(edge, server)
    gossip(server, other)
    assert server.count("c") == other.count("c") == 4 and agree(edge, server, other) and not edge.rescued()


def test_increments_that_only_an_evicted_server_acknowledged_are_rescued_and_devices_agree() -> None:
    edge, server = pair()
    evicted, device = Machine("evicted", edge.time), Machine("device", edge.time)
    edge.write(increment, "c", 10)
    sync(edge, server)
    gossip(server, evicted)
    server.write(reset, "c")
    sync(device, server)
    edge.write(increment, "c", 3)
    sync(edge, evicted)
    gossip(evicted, device)
    assert server.collect() and device.count("c") == 3
    sync(edge, server)
    sync(device, server)
    assert agree(edge, server, device) and server.count("c") == 0 and edge.rescued() == {b"c"}


@pytest.mark.parametrize("seed", range(6))
def test_a_power_cut_never_keeps_an_increment_without_the_note_of_the_one_before(seed: int) -> None:
    time = Time()
    edge, server = Machine("edge", time, seed), Machine("server", time)
    edge.write(increment, "c", 10)
    send(edge, server, meanwhile=lambda: (edge.write(increment, "c", 3), edge.store.flush()))
    edge.restart(power=True)
    server.write(reset, "c")
    server.collect()
    sync(edge, server)
    assert server.count("c") == 3 and not edge.rescued()


@pytest.mark.parametrize("sends_again", [False, True])
def test_a_cell_that_a_clone_has_sent_is_rescued_instead_of_doubled(
    sends_again: bool, caplog: pytest.LogCaptureFixture
) -> None:
    edge, server = pair()
    edge.write(increment, "c", 100)
    sync(edge, server)
    edge.write(increment, "c", 10)
    sync(edge.clone(), server)
    if sends_again:
        edge.write(add, "s", 1)
        sync(edge, server)
    edge.write(increment, "c", 3)
    server.write(reset, "c")
    server.collect()
    with caplog.at_level(logging.WARNING):
        assert refetch(edge, server).rescued == 1
    sync(edge, server)
    assert server.count("c") == 0 and agree(edge, server) and edge.rescued() == {b"c"}
    assert edge.store.counters["rows_rescued"] == 1 and "could not be replayed exactly" in caplog.text


@pytest.mark.fault_matrix
def test_corrupt_notes_cost_a_rescue_file_and_no_crash_loses_it() -> None:
    for point in fault_points():
        edge, server = expired()
        notes = notes_of(edge)
        corrupt(edge, notes, next(notes.all_rows())[0])
        edge.disk.end_after(point, power=True)
        try:
            refetch(edge, server)
            break
        except SimCrash:
            edge.restart(power=True)
        sync(edge, server)
        assert server.count("c") == 100 and edge.rescued() == {b"c"}
    assert edge.count("c") == 100 and edge.rescued() == {b"c"}


# -- registers


def test_a_register_is_lifted_just_above_a_tombstone_that_another_server_still_holds() -> None:
    edge, server = pair()
    other = Machine("other", edge.time)
    edge.write(set_register, "temporary", "unsent")
    server.write(set_register, "temporary", 1)
    server.write(set_register, "temporary", None, delete=True)
    gossip(server, other)
    server.collect()
    sync(edge, server)
    gossip(server, other)
    assert other.contents() == {register("temporary"): values.encode("unsent")} and agree(edge, server, other)
    stamp, floor = row_latest(rows_of(other.store)[register("temporary")])[0], server.store.buckets.stamp_floor(BUCKET)
    assert written_ms(stamp) < ms_of_stamp(floor) == ms_of_stamp(stamp) - 1


@pytest.mark.parametrize("first_writer", ["server", "this run", "an earlier run"])
def test_a_register_that_the_cluster_has_deleted_is_held_and_new_ones_arrive(first_writer: str) -> None:
    edge, server = pair()
    other = Machine("other", edge.time)
    (server if first_writer == "server" else edge).write(set_register, "price", 1)
    edge.write(set_register, "sold", 1)
    sync(edge, server)
    if first_writer == "an earlier run":
        edge.restart()
    edge.write(lambda txn: [set_register(txn, name, 2) for name in ("price", "new", "lost on the way")])
    lost = read(edge, server.clock)
    edge.store.replay.note_sent(BUCKET, lost.parts, server.clock, lost.target)
    edge.write(set_register, "lost on the way", 3)
    edge.restart()
    server.write(lambda txn: [set_register(txn, name, None, delete=True) for name in ("price", "sold")])
    gossip(server, other)
    server.collect()
    sync(edge, server)
    gossip(server, other)
    assert server.contents() == {register("new"): values.encode(2), register("lost on the way"): values.encode(3)}
    assert agree(edge, server, other) and edge.rescued() == {b"price"}


@pytest.mark.parametrize("cause", ["corrupt notes", "sent by a clone"])
def test_a_register_is_held_if_the_notes_cannot_show_that_it_was_never_sent(cause: str) -> None:
    edge, server = pair()
    edge.write(set_register, "price", 1)
    sync(edge if cause == "corrupt notes" else edge.clone(), server)
    edge.write(add, "s", 1)
    sync(edge, server)
    if cause == "corrupt notes":
        corrupt(edge, notes_of(edge), list(notes_of(edge).all_rows())[-1][0])
    edge.write(set_register, "price", 2)
    server.write(set_register, "price", None, delete=True)
    server.collect()
    sync(edge, server)
    assert register("price") not in server.contents() and edge.rescued() == {b"price"}


@pytest.mark.parametrize("deletes", [False, True])
@pytest.mark.parametrize("order", list(itertools.permutations(range(3))))
def test_the_latest_write_wins_in_whichever_order_the_edges_return(order: tuple[int, ...], deletes: bool) -> None:
    time = Time()
    server, edges = Machine("server", time), [Machine(f"edge{number}", time) for number in range(3)]
    for number, edge in enumerate(edges):
        edge.write(set_register, "r", number)
    if deletes:
        edges[-1].write(set_register, "r", None, delete=True)
    for number in order:
        server.write(set_register, "temporary", 1)
        server.write(set_register, "temporary", None, delete=True)
        server.store.gc.collect(BUCKET, {server.store.identity.actor(): 2**40}, NEVER)
        sync(edges[number], server)
    assert server.contents() == ({} if deletes else {register("r"): values.encode(2)})


def test_a_register_that_the_cluster_holds_is_decided_by_the_original_timestamps() -> None:
    edge, server = pair()
    server.write(set_register, "older there", "theirs")
    edge.write(lambda txn: [set_register(txn, name, "mine") for name in ("older there", "newer there")])
    server.write(set_register, "newer there", "theirs")
    expire(server)
    written = edge.clock
    sync(edge, server)
    assert [values.load(value) for value in server.contents().values()] == ["theirs", "mine"]
    assert written.items() <= edge.clock.items(), "nothing was restamped"


def test_a_restamp_does_not_bring_back_a_value_that_was_delivered_and_deleted() -> None:
    edge, server = expired()
    clone = edge.clone()
    refetch(edge, server)
    edge.restart()
    sync(clone, server)
    server.write(set_register, "r", None, delete=True)
    server.collect()
    sync(edge, server)
    assert register("r") not in server.contents() and agree(edge, server)


def test_a_deleted_value_does_not_beat_an_older_tombstone_that_another_edge_has_replayed() -> None:
    edge, server = pair()
    other = Machine("other", edge.time)
    other.write(set_register, "r", None, delete=True)
    edge.write(set_register, "r", "loses")
    server.write(set_register, "r", "deleted")
    gossip(server, edge)
    server.write(set_register, "r", None, delete=True)
    server.collect()
    sync(other, server)
    sync(edge, server)
    assert edge.contents() == server.contents() == {}


def test_a_register_of_a_lost_server_is_lifted_like_an_own_one() -> None:
    edge, server = pair()
    lost, other = Machine("lost", edge.time), Machine("other", edge.time)
    lost.write(set_register, "temporary", "relayed")
    sync(edge, lost)
    server.write(set_register, "temporary", 1)
    server.write(set_register, "temporary", None, delete=True)
    gossip(server, other)
    server.collect()
    sync(edge, server)
    gossip(server, other)
    assert other.contents() == {register("temporary"): values.encode("relayed")} and agree(edge, server, other)


def test_rows_of_other_nodes_are_replayed_without_writing_to_a_read_only_bucket() -> None:
    edge, server = pair()
    other = Machine("other", edge.time)
    other.write(add, "s", "relayed")
    sync(edge, other)
    expire(server)
    edge.store.replay.begin(BUCKET, read_only=True)
    refetch(edge, server)
    assert edge.contents() == other.contents() and edge.store.identity.actor() == 0


def test_a_read_only_edge_gives_up_another_nodes_lost_write_that_may_be_deleted() -> None:
    edge, server = pair()
    other = Machine("other", edge.time)
    other.write(set_register, "temporary", "lost")
    sync(edge, other)
    edge.write(add, "s", "unsent")
    expire(server)
    edge.store.replay.begin(BUCKET, read_only=True)
    refetch(edge, server)
    assert edge.contents() == {} and edge.rescued() == {b"temporary", b"s"}


def test_an_edge_that_has_lost_the_right_to_write_keeps_its_own_register_write() -> None:
    edge, server = pair()
    edge.write(set_register, "r", "unsent")
    expire(server)
    edge.store.replay.begin(BUCKET, read_only=True)
    refetch(edge, server)
    assert edge.contents() == {register("r"): values.encode("unsent")} and not edge.rescued()


def test_a_read_only_edge_with_a_lost_write_refuses_a_copy_that_is_behind_its_horizon() -> None:
    edge, server = pair()
    other = Machine("other", edge.time)
    other.write(set_register, "r", "lost")
    expire(other)
    sync(edge, other)
    expire(server)
    edge.store.replay.begin(BUCKET, read_only=True)
    with pytest.raises(BadTransfer):
        refetch(edge, server)


# -- folds


def shared_counter() -> tuple[Machine, Machine]:
    """Return an edge and a server that both have a counter with a cell of each."""
    edge, server = pair()
    edge.write(increment, "c", 10)
    server.write(increment, "c", 100)
    sync(edge, server)
    return edge, server


@pytest.mark.parametrize("folds", [1, 2])
def test_increments_are_exact_whether_their_cell_was_folded_away_or_took_the_carry(folds: int) -> None:
    for seed in range(4):  # the actors' ids decide which cell is the first target
        time = Time()
        edge, server = Machine("edge", time, seed), Machine("server", time, seed)
        edge.write(increment, "c", 10)
        sync(edge, server)
        edge.write(increment, "c", 3)
        for _ in range(folds):
            server.write(increment, "c", 100)
            server.fold()
            assert server.collect() == 1
        sync(edge, server)
        assert server.count("c") == 13 + 100 * folds and agree(edge, server) and not edge.rescued()


def test_a_late_reset_is_exact_while_the_counter_keeps_each_runs_total() -> None:
    time = Time()
    edge, server, pod = (Machine(name, time, cells_kept=32) for name in ("edge", "server", "pod"))
    server.write(increment, "c", 5)
    sync(edge, server)
    edge.write(reset, "c")
    for _ in range(3):
        pod.write(increment, "c", 1)
        pod.restart()
    sync(pod, server)
    server.fold()
    server.collect()
    sync(edge, server)
    assert server.count("c") == 3 and agree(edge, server) and not edge.rescued()


def test_a_reset_that_has_seen_all_folded_amounts_is_exact() -> None:
    edge, server = shared_counter()
    edge.write(reset, "c")
    server.fold()
    server.write(increment, "c", 5)
    server.collect()
    sync(edge, server)
    assert server.count("c") == 5 and agree(edge, server) and not edge.rescued()


@pytest.mark.parametrize("relayed", [False, True], ids=["own", "of a lost server"])
@pytest.mark.parametrize("seed", range(4))
def test_a_reset_that_meets_an_unseen_fold_removes_nothing_unseen_and_is_reported(seed: int, relayed: bool) -> None:
    time = Time()
    edge, server, pod, lost = (Machine(name, time, seed) for name in ("edge", "server", "pod", "lost"))
    server.write(increment, "c", 100)
    sync(edge, server)
    if relayed:
        gossip(server, lost)
        lost.write(reset, "c")
        gossip(lost, edge)
    else:
        edge.write(reset, "c")
    pod.write(increment, "c", 5)
    sync(pod, server)
    server.fold()
    server.collect()
    assert refetch(edge, server).rescued == 1
    sync(edge, server)
    assert server.count("c") == 105 and agree(edge, server) and edge.rescued() == {b"c"}


@pytest.mark.parametrize("seed", range(4))
def test_a_read_only_edge_judges_a_lost_reset_as_the_edge_that_returns_it(seed: int) -> None:
    time = Time()
    edge, reader, server, pod, lost = (
        Machine(name, time, seed) for name in ("edge", "reader", "server", "pod", "lost")
    )
    server.write(increment, "c", 100)
    gossip(server, lost)
    lost.write(reset, "c")
    for device in (edge, reader):
        gossip(lost, device)
    pod.write(increment, "c", 5)
    sync(pod, server)
    server.fold()
    server.collect()
    reader.store.replay.begin(BUCKET, read_only=True)
    refetch(reader, server)
    sync(edge, server)
    gossip(server, reader)
    assert agree(edge, reader, server) and reader.store.identity.actor() == 0


@pytest.mark.parametrize("seed", range(4))
def test_copies_that_replay_a_reset_before_and_after_a_fold_agree(seed: int) -> None:
    time = Time()
    edge, server, pod = (Machine(name, time, seed) for name in ("edge", "server", "pod"))
    server.write(increment, "c", 100)
    sync(edge, server)
    edge.write(reset, "c")
    clone = edge.clone()
    pod.write(increment, "c", 5)
    sync(pod, server)
    marker = server.retire()
    assert refetch(edge, server).rescued == 1
    server.fold(marker)
    sync(clone, server)
    sync(edge, server)
    assert agree(edge, server)


def test_a_fold_that_the_edge_got_from_another_server_is_no_late_reset() -> None:
    edge, server = shared_counter()
    marker = server.retire()
    lagging = server.clone()
    server.fold(marker)
    sync(edge, server)
    expire(lagging)
    assert refetch(edge, lagging).rescued == 0 and edge.count("c") == 110


def test_the_feed_reports_lost_increments_that_are_handed_back_as_a_fold() -> None:
    for seed in range(4):  # the actors' ids decide which cell is the target
        time = Time()
        edge, server = Machine("edge", time, seed), Machine("server", time, seed)
        server.write(increment, "c", 100)
        restored, position = server.clone(), server.clock
        edge.write(increment, "c", 10)
        sync(edge, server)
        server.fold()
        server.collect()
        sync(edge, server)
        edge.store.replay.begin(BUCKET, hand_back=True)
        refetch(edge, restored)
        send(edge, restored)
        found = set()
        with restored.store.lock:
            scan = LogScan(restored.store, BUCKET, b"", False, position, 10)
            while not scan.done:
                scan.fill()
                if scan.found:
                    found |= {head for head, _, _ in scan.found}
                    scan.advance(len(scan.found))
        assert restored.count("c") == 110 and b"c\0p" in found


def test_the_targets_of_two_folds_from_before_and_after_a_rollback_become_one() -> None:
    edge, server = pair()
    server.write(increment, "other", 1)
    restored = server.clone()
    restored.restart()
    for machine, amount in ((server, 10), (restored, 100)):
        machine.write(increment, "c", amount)
        machine.fold()
    sync(edge, server)
    edge.store.replay.begin(BUCKET, hand_back=True)
    refetch(edge, restored)
    send(edge, restored)
    restored.store.retirements.activate(BUCKET, *restored.store.retirements.pending(BUCKET))
    restored.fold()
    restored.collect()
    assert restored.count("c") == 110 and len(bucket_of(restored.store).scan(b"c\0p")) == 1


def test_a_retirement_waits_until_the_reset_of_a_retired_cell_is_sent() -> None:
    edge, server = shared_counter()

    def must_send_first() -> bool:
        delta = read(server, edge.clock)
        return edge.store.replay.must_send_first(BUCKET, decoded(server, edge, delta), delta.target)

    server.store.retirements.propose(BUCKET, server.clock)
    edge.write(increment, "c", 1)
    assert not must_send_first()
    edge.write(reset, "c")
    assert must_send_first()
    send(edge, server)
    assert not must_send_first()


# -- the notes


def test_notes_are_trimmed_and_go_once_their_actor_has_ended() -> None:
    edge, server = pair()
    sizes = []
    for _ in range(20):
        edge.write(increment, "c")
        sync(edge, server)
        sizes.append(sum(len(image) for _, image in notes_of(edge).all_rows()))
    assert sizes[2] == sizes[-1]
    edge.write(increment, "c")
    edge.restart()
    edge.store.replay.note_acknowledged(BUCKET, server.clock)
    assert notes_of(edge).count() == 2
    sync(edge, server)
    assert notes_of(edge).count() == 0


def test_an_acknowledgement_that_is_ahead_of_the_edge_counts_later() -> None:
    edge, server = shared_counter()
    edge.restart()
    for _ in range(2):
        gossip(server, edge)
        server.write(add, "s", 1)
        assert notes_of(edge).count()
        edge.store.replay.note_acknowledged(BUCKET, server.clock)
    assert notes_of(edge).count() == 0


@pytest.mark.parametrize("limit", ["NOTE_ENTRIES_MAX", "ACTOR_ENTRIES_MAX"])
def test_too_many_notes_end_the_actor(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replay, limit, 6)
    edge, server = pair()
    for _ in range(8):
        edge.write(increment, "c")
        send(edge, server)
    assert len(edge.clock) > 1
    edge.write(increment, "c")
    server.write(reset, "c")
    server.collect()
    sync(edge, server)
    assert server.count("c") == 1 and not edge.rescued()


def test_notes_are_not_data_and_end_with_their_bucket(tmp_path: Path) -> None:
    store = open_store(tmp_path)
    publish(store)
    store.transact(BUCKET, lambda txn: [increment(txn, "c"), increment(txn, "d")])
    delta, digest = store.deltas.read(BUCKET, {}, PART, NO_BOUND), store.buckets.digest()
    assert delta is not None
    store.replay.note_sent(BUCKET, delta.parts, {}, delta.target)
    assert (store.buckets.names(), store.staging.names(), store.buckets.digest()) == ([BUCKET], [], digest)
    assert store.buckets.clock(BUCKET) == delta.target
    store.close()
    assert check(tmp_path).problems == []
    store = open_store(tmp_path, seed=2)
    assert len(list(store.replay.notes(BUCKET).actors())) == 1
    store.replay.forget(BUCKET)
    while store.checkpoint():
        pass
    assert len(store.core.numbered) == 1
    store.close()


def test_a_fragment_cannot_be_noted() -> None:
    edge, _ = pair()
    with pytest.raises(InvariantViolated):
        edge.store.replay.note_sent(BUCKET, [PackedRows((), 0, b"", b"part of a row")], {}, {})
