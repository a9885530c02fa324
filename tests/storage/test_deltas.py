"""Deltas between stores contain exactly the missing rows, and an invalid delta is rejected without any effect."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from crdtsync.errors import BadTransfer, MembershipMisuse
from crdtsync.kernels import presence_add, rows_pack
from crdtsync.rows.packed import NO_ROWS, PackedRows
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import (
    NO_BOUND,
    NOW,
    PART,
    add,
    batch,
    beyond,
    bucket_of,
    check_invariants,
    delta_chunks,
    element,
    increment,
    open_store,
    open_store_on,
    publish,
    pull,
    recomputed_digest,
    remove,
    rows_of,
    set_register,
    state_of,
)


def pair(**settings: object) -> tuple[Store, Store]:
    stores = open_store(seed=1, name="a", **settings), open_store(seed=2, name="b", **settings)
    publish(*stores)
    return stores


@pytest.mark.long
def test_random_histories_converge_with_checkpoints_and_crashes() -> None:
    for seed in range(15):
        rng = random.Random(seed)
        seams = [(MemoryDisk(), MemoryMap()) for _ in range(3)]
        stores = [open_store_on(*seam, seed=seed * 10 + n, name=f"n{n}") for n, seam in enumerate(seams)]
        publish(*stores)
        for step in range(60):
            at = rng.randrange(3)
            roll = rng.random()
            if roll < 0.5:
                batch(stores[at], rng)
            elif roll < 0.8:
                pull(stores[at], stores[rng.choice([n for n in range(3) if n != at])])
                check_invariants(stores[at]) if stores[at].buckets.get("default") else None
            elif roll < 0.9:
                stores[at].checkpoint()
            else:
                before = state_of(stores[at])
                stores[at].abandon()
                stores[at] = open_store_on(*seams[at], seed=seed * 1000 + step, name=f"n{at}", now=NOW + step)
                assert state_of(stores[at]) == before
        for _ in range(2):
            for reader in stores:
                for server in stores:
                    if reader is not server:
                        pull(reader, server)
        clocks = [store.buckets.clock("default") for store in stores]
        assert clocks[0] == clocks[1] == clocks[2]
        assert len({bucket_of(store).digest() for store in stores}) == 1
        for store in stores:
            assert bucket_of(store).digest() == recomputed_digest(store)
            check_invariants(store)


@pytest.mark.parametrize("seed", range(8))
def test_delta_matches_a_brute_force_scan(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    store, other = open_store(tmp_path / "a", seed=1, name="a"), open_store(seed=2, name="b")
    publish(store, other)
    for _ in range(50):
        batch(rng.choice([store, store, other]), rng)
        if rng.random() < 0.3:
            pull(store, other)
        if rng.random() < 0.2:
            store.checkpoint()
        clock = {actor: rng.randint(0, seq) for actor, seq in store.buckets.clock("default").items()}
        parts = delta_chunks(store, "default", clock, rng.choice([50, PART]), NO_BOUND)
        assert parts is not None
        by_index = store.core.actors.to_indexes(clock)
        expected = sorted(row for row in rows_of(store).items() if beyond(row[1], by_index))
        got = [row for part in parts for row in store.applier.decode("default", part).local(store.core.actors.index)]
        assert sorted(got) == expected
    assert delta_chunks(store, "default", {}, PART, 10) is None
    assert delta_chunks(store, "nowhere", {}, PART, NO_BOUND) == []
    store.close()


def test_a_second_delivery_changes_nothing_and_writes_no_record() -> None:
    a, b = pair()
    a.transact("default", lambda txn: [add(txn, "s", n) for n in range(5)])
    assert pull(b, a).rows == 5
    record = b.wal.last_record
    assert pull(b, a).rows == 0
    assert b.wal.last_record == record


def test_chunks_respect_the_actor_limit() -> None:
    a, b = pair(actors_per_part_max=3)
    for start in range(6):
        a.identity.new_actor()
        a.writes.transact("default", lambda txn, start=start: add(txn, "s", start), ignore_actor_limit=True)
    parts = delta_chunks(a, "default", {}, PART, NO_BOUND)
    assert parts is not None
    assert len(parts) > 1 and all(len(part.actors) <= 3 for part in parts)
    pull(b, a)
    assert bucket_of(a).digest() == bucket_of(b).digest()


def test_conflicts_are_counted_and_remembered() -> None:
    a, b = pair()
    a.transact("default", lambda txn: set_register(txn, "r", "from a"))
    b.transact("default", lambda txn: [set_register(txn, "r", "from b"), set_register(txn, "r", "again")])
    assert pull(a, b).conflicts == 1
    (conflict,) = a.applier.conflicts
    assert conflict.winner == b.identity.actor() and conflict.loser == a.identity.actor()
    assert conflict.won_stamp > conflict.lost_stamp
    assert pull(b, a).conflicts == 0, "a's row already includes b's write"
    assert rows_of(a).keys() == rows_of(b).keys()
    a.transact("default", lambda txn: set_register(txn, "r", "seen both"))
    assert pull(b, a).conflicts == 0
    assert a.counters["conflicts"] == 1


def test_all_conflicts_of_a_delta_are_counted_and_the_last_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.storage.sync.delta_apply.CONFLICTS_KEPT", 2)
    a, b = open_store(seed=1), open_store(seed=2)
    publish(a, b)
    for store in (a, b):
        store.transact("default", lambda txn: [set_register(txn, name, 1) for name in "vwxyz"])
    assert pull(a, b).conflicts == a.counters["conflicts"] == 5
    assert [conflict.rowkey[:1] for conflict in a.applier.conflicts] == [b"y", b"z"]


def test_rows_beyond_the_senders_version_vector_are_rejected() -> None:
    a, b = pair()
    a.transact("default", lambda txn: [add(txn, "s", n) for n in range(3)])
    before = state_of(b)
    (part,) = delta_chunks(a, "default", {}, PART, NO_BOUND) or []
    for target in ({}, {a.identity.actor(): 2}, {a.identity.actor() + 1: 3}):
        with pytest.raises(BadTransfer):
            b.applier.apply("default", [b.applier.decode("default", part)], target, {}, 0)
    assert state_of(b) == before
    assert len(b.core.actors.ids) == 1
    assert b.counters["bad_transfer"] == 3


def test_local_events_that_this_store_never_wrote_are_rejected() -> None:
    b = pair()[1]
    b.transact("default", lambda txn: add(txn, "s", 1))
    own = b.identity.actor()
    for target in ({own: 2}, {own: 2**63}):
        with pytest.raises(BadTransfer, match="our own"):
            b.applier.apply("default", [], target, {}, 0)
    b.applier.apply("default", [], {own: 1}, {}, 0)
    forged = PackedRows((own,), *_one_row(seq=9))
    with pytest.raises(BadTransfer):
        b.applier.apply("default", [b.applier.decode("default", forged)], {own: 9}, {}, 0)
    assert b.buckets.clock("default") == {own: 1}


def _one_row(seq: int) -> tuple[int, bytes, bytes]:
    from crdtsync.kernels import presence_add

    return 1, *rows_pack([(b"s\0o\x01", presence_add(None, 0, seq))], {0: 0})


def test_invalid_version_vectors_are_rejected() -> None:
    _, b = pair()
    for target, floor, stamp in (
        ({0: 1}, {}, 0), ({5: 0}, {}, 0), ({5: -1}, {}, 0), ({2**64: 1}, {}, 0), ({5: 2**64}, {}, 0),
        ({5: 1}, {6: 1}, 0), ({5: 1}, {5: 2}, 0), ({5: 1}, {}, -1), ({5: 1}, {}, 2**64),
    ):  # fmt: skip
        with pytest.raises(BadTransfer):
            b.applier.apply("default", [], target, floor, stamp)
    assert b.buckets.clock("default") == {} and b.buckets.names() == []


def test_malformed_chunks_are_rejected() -> None:
    a, b = pair()
    a.transact("default", lambda txn: [add(txn, "s", n) for n in range(3)] + [set_register(txn, "r", {"k": [1]})])
    (part,) = delta_chunks(a, "default", {}, PART, NO_BOUND) or []
    bad = [
        PackedRows(part.actors, part.count + 1, part.keys, part.images),
        PackedRows(part.actors, part.count - 1, part.keys, part.images),
        PackedRows((), part.count, part.keys, part.images),
        PackedRows((0,), part.count, part.keys, part.images),
        PackedRows((5, 5), part.count, part.keys, part.images),
        PackedRows((6, 5), part.count, part.keys, part.images),
        PackedRows((2**64,), part.count, part.keys, part.images),
        PackedRows(tuple(range(1, 70_000)), part.count, part.keys, part.images),
    ]
    rng = random.Random(1)
    for _ in range(300):
        for column in ("keys", "images"):
            data = bytearray(getattr(part, column))
            data[rng.randrange(len(data))] ^= rng.randrange(1, 256)
            changed = {"keys": part.keys, "images": part.images, column: bytes(data)}
            bad.append(PackedRows(part.actors, part.count, **changed))
    refused = 0
    for candidate in bad:
        try:
            b.applier.decode("default", candidate)
        except BadTransfer:
            refused += 1
    assert refused > 200
    assert b.counters["bad_transfer"] == refused
    assert b.buckets.clock("default") == {}


def test_non_canonical_values_are_rejected() -> None:
    from crdtsync.kernels import latest_set, presence_add

    _, b = pair()
    rows = [
        (b"r\0l", latest_set(None, 0, 1, 5, b"\xcc\x05")),  # 5 in a longer form
        (b"r\0l", latest_set(None, 0, 1, 5, b"\xc1")),
        (b"s\0o\xd9\x01a", presence_add(None, 0, 1)),
        (b"s\0o\x80", presence_add(None, 0, 1)),  # a dict is not a valid element
    ]
    for row in rows:
        with pytest.raises(BadTransfer):
            b.applier.decode("default", PackedRows((5,), 1, *rows_pack([row], {0: 0})))


def test_duplicate_row_is_rejected() -> None:
    a, b = pair()
    a.transact("default", lambda txn: add(txn, "s", 1))
    (part,) = delta_chunks(a, "default", {}, PART, NO_BOUND) or []
    staged = b.applier.decode("default", part)
    with pytest.raises(BadTransfer, match="twice"):
        b.applier.apply("default", [staged, staged], a.buckets.clock("default"), {}, 0)
    assert b.buckets.names() == []


def under_one_event(*items: int) -> PackedRows:
    """Return a chunk whose elements all claim to have been added by the same event."""
    rows = [(element("s", item), presence_add(None, 0, 1)) for item in items]
    return PackedRows((5,), len(rows), *rows_pack(rows, {0: 0}))


def test_chunk_with_two_rows_under_one_dot_is_rejected() -> None:
    """This applies to deltas and snapshots alike: the event log can map a dot to only one row."""
    store = open_store()
    with pytest.raises(BadTransfer, match="one event"):
        store.applier.decode("default", under_one_event(1, 2))
    assert store.counters["bad_transfer"] == 1 and store.buckets.names() == []


@pytest.mark.parametrize("long", [False, True])
def test_two_chunks_with_rows_under_one_dot_do_not_break_checkpoints(tmp_path: Path, long: bool) -> None:
    store = open_store(tmp_path / "s")
    publish(store)
    staged = [store.applier.decode("default", under_one_event(item)) for item in (1, 2)]
    if long:
        for part in staged:
            store.staging.add("default", {5: 1}, part, b"")
        store.installer.finish("default", [], {5: 1}, {}, 0)
    else:
        store.applier.apply("default", staged, {5: 1}, {}, 0)
    store.checkpoint()
    store.close()
    assert len(rows_of(open_store(tmp_path / "s"))) == 2


def test_removed_and_collected_rows_are_not_resurrected() -> None:
    a, b = pair()
    a.transact("default", lambda txn: add(txn, "s", 1))
    pull(b, a)
    old = delta_chunks(a, "default", {}, PART, NO_BOUND), a.buckets.clock("default")
    b.transact("default", lambda txn: remove(txn, "s", 1))
    pull(a, b)
    for store in (a, b):
        assert store.gc.collect("default", store.buckets.clock("default"), 0).rows == 1
    assert rows_of(a) == rows_of(b) == {}
    parts, target = old
    b.applier.apply("default", [b.applier.decode("default", part) for part in parts or []], target, {}, 0)
    assert rows_of(b) == {}
    assert a.buckets.floor("default") == b.buckets.floor("default") == b.buckets.clock("default")


def test_private_store_keeps_one_actor_and_publishing_is_permanent(tmp_path: Path) -> None:
    path = tmp_path / "s"
    for start in range(3):
        store = open_store(path, seed=start)
        store.transact("default", lambda txn: increment(txn, "c"))
        assert store.identity.actor() == 0
        store.close()
    store = open_store(path, seed=9)
    assert list(rows_of(store)) == [b"c\0p\0\0\0\0"]
    store.identity.publish(7)
    (private,) = store.buckets.clock("default")
    assert private and store.buckets.clock("default") == {private: 3}
    store.transact("default", lambda txn: increment(txn, "c"))
    assert store.identity.actor() not in (0, private)
    store.abandon()
    store = open_store(path, seed=10)
    assert store.identity.cluster() == 7 and store.buckets.clock("default")[private] == 3
    with pytest.raises(MembershipMisuse):
        store.identity.publish(8)
    store.identity.publish(7)
    store.close()


def test_every_incarnation_of_a_published_store_writes_under_a_new_actor(tmp_path: Path) -> None:
    actors, starts = set(), []
    for start in range(4):
        store = open_store(tmp_path / "s", seed=start)
        store.identity.publish(7)
        assert store.identity.actor() == 0
        store.transact("default", lambda txn: increment(txn, "c"))
        actors.add(store.identity.actor())
        starts.append(store.identity.start)
        store.abandon() if start % 2 else store.close()
    assert len(actors) == 4
    assert starts == sorted(set(starts))
    store = open_store(tmp_path / "s", seed=9)
    assert len(store.buckets.clock("default")) == 4
    before = store.identity.start
    store.identity.raise_start(before + 1000)
    store.abandon()
    assert open_store(tmp_path / "s", seed=9).identity.start > before + 1000


def test_publishing_clears_the_private_gc_horizon() -> None:
    store = open_store()
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.transact("default", lambda txn: remove(txn, "s", 1))
    assert store.gc.collect("default", store.buckets.clock("default"), 0).rows == 1
    assert store.buckets.floor("default")
    store.identity.publish(7)
    assert store.buckets.floor("default") == {}


def test_member_records_are_merged_and_persisted(tmp_path: Path) -> None:
    from crdtsync.membership.records import EVICTED, MEMBER, MemberRecord

    store = open_store(tmp_path / "s")
    old, new = MemberRecord("b", 1, EVICTED), MemberRecord("b", 2, MEMBER, "h:1", 3)
    assert store.identity.put_members([old])
    assert store.identity.put_members([new])
    assert not store.identity.put_members([old, new])
    store.abandon()
    store = open_store(tmp_path / "s")
    assert store.identity.members() == {"b": new}
    store.close()
    store = open_store(tmp_path / "s")
    assert store.identity.members() == {"b": new}
    store.close()


def test_every_member_state_and_ballot_is_persisted(tmp_path: Path) -> None:
    from crdtsync.membership.records import RANK, Ballot, MemberRecord

    ballot = Ballot(proposer="a", epoch=2, start=3, number=4, victim="b", victim_epoch=5, config=2**64 - 1)
    records = {state: MemberRecord(state, 1, state, "h:1", 3) for state in RANK}
    records |= {"voter": MemberRecord("voter", 1, "member", "", 3, 7, ballot)}
    records |= {"free again": MemberRecord("free again", 1, "member", "", 3, 8)}
    store = open_store(tmp_path / "s")
    store.identity.put_members(records.values())
    store.abandon()
    for _ in ("from the journal", "from the table"):
        store = open_store(tmp_path / "s")
        assert store.identity.members() == records
        store.close()


def test_empty_chunk_decodes_to_no_rows(tmp_path: Path) -> None:
    store = open_store()
    assert store.applier.decode("default", NO_ROWS).rows == []
    assert store.buckets.is_empty()
