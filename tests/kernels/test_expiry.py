"""The loops of expiry and garbage collection, compared with the general removal and with what the rows say."""

import random
from contextlib import closing
from functools import partial

import pytest

from crdtsync import kernels
from crdtsync.clocks.stability import Holders
from crdtsync.datatypes import expiry, lwwregister, pncounter
from crdtsync.kernels import Entries, tombstones_encode, values_set
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, top
from crdtsync.storage import deadlines, sweeper
from crdtsync.storage.feed import deletion_log
from crdtsync.storage.table.encoding import encode_meta
from tests.storage.helpers import open_store, rows_of

ALONE = Holders(frozenset(), True, 0, 0, {})


def write(rng, txn):
    name = f"ké{rng.randrange(12)}"
    place = rng.choice([top(name, lwwregister.CODE)] * 4 + [top(name, MAP).inside("f", lwwregister.CODE)])
    if rng.random() < 0.1:
        pncounter.ADD.run(txn, top(name, pncounter.CODE), 1)
    lwwregister.write(txn, place, values.encode(rng.randrange(2)))  # which makes an earlier deadline void
    if rng.random() < 0.8:
        expiry.put_deadline(txn, expiry.scope_of(place), rng.choice([5, 5, 7, 2**62, expiry.NEVER]))


def repeat_deadline(rng, txn):
    """Change the row of a deadline, and leave the deadline as it is."""
    scope = f"ké{rng.randrange(12)}\0".encode()
    if (at := expiry.time_of(txn.get, scope)) != expiry.NEVER:
        expiry.put_deadline(txn, scope, at)


def check_index(bucket, rows):
    """The index has exactly the deadlines of the rows."""
    stored = {
        key.removeprefix(expiry.HEAD): max(map(expiry.decode_deadline, kernels.row_payloads(image)))
        for key, image in rows.items()
        if key.startswith(expiry.HEAD) and not key.startswith(expiry.RESERVED) and not kernels.row_dead(image)
    }
    assert {scope: deadline for scopes in bucket.expiring.values() for scope, deadline in scopes.items()} == stored
    assert len(bucket.deadlines) == len(stored)


def history(store, seed):
    rng, states = random.Random(seed), []
    for _ in range(25):
        for _ in range(rng.randint(1, 9)):
            store.transact("default", partial(write, rng))
        store.transact("default", partial(repeat_deadline, rng))
        bucket, stable = store.buckets.get("default"), store.buckets.clock("default")
        if rng.random() < 0.4:  # so that the sweeper finds the rows in the cache, or only in the table
            store.checkpoint()
            if rng.random() < 0.7:
                bucket.cache.clear()
        store.transact("default", partial(sweeper.Sweeper(store.core, bucket).step, holders=ALONE))
        if rng.random() < 0.3:
            store.checkpoint()
        done = store.gc.collect("default", stable, rng.choice([0, 2**63]))
        logged = [store.core.deletions.read(store.core.reader(), "default", at, 0, 9999, 9999) for at in bucket.clock]
        check_index(bucket, dict(rows_of(store)))
        index = repr((bucket.expiring, bucket.deadlines.by_due, bucket.deadlines.scheduled, len(bucket.deadlines)))
        states.append((rows_of(store), done, logged, index, dict(bucket.floor), bucket.stamp_floor, bucket.digest()))
    return states


@pytest.mark.parametrize("payload", [[1, 2, "a"], [1, 2, "a", 3, 4], [1, True, "a", 3], [1, 2**70, "a", 3], "text"])
def test_a_deadline_that_the_index_could_not_read_is_refused(payload):
    assert not expiry.is_plain_row(expiry.HEAD + b"k\0", values_set(None, 0, 1, values.encode(payload)))
    with pytest.raises(ValueError, match="deadline"):
        expiry.check(b"\1k\0", [payload])


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("is_on_disk", [False, True])
def test_the_fast_removal_gives_the_same_history_as_the_general_one(monkeypatch, tmp_path, is_on_disk, seed):
    monkeypatch.setattr(sweeper, "SCOPES_MAX", 4)
    with closing(open_store(tmp_path / "fast" if is_on_disk else None)) as store:
        fast = history(store, seed)
    monkeypatch.setattr(sweeper, "scopes_remove", lambda txn, bucket, scopes, first, room: (first, 0))
    with closing(open_store(tmp_path / "general" if is_on_disk else None)) as store:
        assert history(store, seed) == fast and any(state[1].rows for state in fast)


def test_due_deadlines_are_passed_in_order_and_outdated_ones_are_not():
    index = deadlines.Deadlines({}.get)
    for scope, at in ((b"a\0", 7), (b"b\0", 5), (b"c\0", 5), (b"d\0", 6), (b"b\0", 9)):
        image = values_set(None, 0, 1, values.encode([0, at, "node", -1]))
        assert kernels.deadlines_note(index, [b"k\0l", expiry.HEAD + scope], [None, image], [0, 1]) == [0]
    assert kernels.deadlines_pass(index, 4, 9) == []
    assert kernels.deadlines_pass(index, 8, 3) == [b"c\0", b"d\0"] and index.scheduled == 2
    assert kernels.deadlines_pass(index, 8, 9) == [b"a\0"] and index.by_due == {9: [b"b\0"]}
    assert list(index.unlisted) == [b"c\0", b"d\0", b"a\0"]


BEATEN = kernels.latest_set(None, 2, 8, 1, b"\1")
TOMBSTONES = {
    b"a\0l": kernels.latest_set(BEATEN, 1, 3, 50 << 16, None),
    b"b\0o\1": kernels.presence_remove(kernels.presence_add(None, 1, 1), 1, 4),
    b"b\0o\2": kernels.presence_remove(kernels.presence_add(None, 1, 2), 2, 5),
    b"\0Sx": values_set(None, 1, 6, None),
}


def test_tombstones_are_stable_once_they_are_covered_and_in_the_past():
    rows, late = TOMBSTONES | {b"live\0l": BEATEN, b"collected\0l": None}, 50 << 16
    a, b1, b2, system = TOMBSTONES

    def stable(*arguments):
        found, waiting, future = kernels.tombstones_stable(rows, *arguments)
        assert found.items() <= TOMBSTONES.items()
        return list(found), waiting, future

    assert stable({1: 6, 2: 8}, late, False) == ([a, b1, b2, system], 0, [])
    assert stable({1: 6, 2: 8}, late - 1, False) == ([b1, b2, system], 0, [late])
    assert stable({1: 4, 2: 4}, late, False) == ([b1], 3, [])
    assert stable({1: 4, 2: 4}, late, True) == ([a, b1], 2, [])
    assert stable({1: 4, 2: 4}, late, True, [b2, b"absent", a]) == ([a], 1, [])
    assert kernels.tombstones_horizon(TOMBSTONES) == ({1: 6, 2: 8}, late)


def test_the_deletion_log_gets_each_actors_last_event_of_each_object():
    entries = {1: [(3, b"a\0l", 50, True), (4, b"b\0o", 99, False)], 2: [(5, b"b\0o", 99, False)]}
    assert kernels.tombstones_logged(TOMBSTONES.items(), 99, b"\0R", deletion_log.Deletion) == entries
    entries[1].append((6, b"\0Sx", 99, False))
    assert kernels.tombstones_logged(TOMBSTONES.items(), 99, b"\0S", deletion_log.Deletion) == entries


def test_collected_rows_leave_the_caches():
    caches = {b"gone": b"1", b"kept": b"2"}, {b"gone": b"3", b"other": None}
    assert kernels.tombstones_uncache({b"gone": None, b"kept": b"4"}, caches) == {b"kept": b"4"}
    assert caches == ({b"kept": b"2"}, {b"other": None})


def test_deadlines_with_similar_payloads_keep_their_own_fields():
    checksums = [2**32 - 1, 2**16, 5, 0xCE << 32 | 2**16, 0xCE << 32 | 2**17, 2**31, -1, 2**16 - 1, 2**20]
    fields = [(stamp, at, node, it) for stamp in (1, 2) for at in (7, 8) for node in ("a", "Ωab") for it in checksums]
    scopes = [b"k%d\0" % number for number in range(len(fields))]
    images = [values_set(None, 0, 1, values.encode(list(each))) for each in fields]
    index = deadlines.Deadlines({}.get)
    index.note([expiry.HEAD + scope for scope in scopes], images, list(range(len(scopes))), {})
    assert list(map(index.of, scopes)) == [expiry.Deadline(*each) for each in fields]


def test_the_name_filter_knows_deadlines_whose_keys_have_no_rows():
    store, scopes = open_store(), [b"k%d\0" % number for number in range(40)]
    store.transact("default", lambda txn: [expiry.put_deadline(txn, scope, 2**62) for scope in scopes])
    store.checkpoint()
    bucket = store.buckets.get("default")
    assert bucket.objects.possible(bucket, scopes) == scopes
    assert all(bucket.below_many([expiry.HEAD + scope for scope in scopes]))


def test_entries_of_the_deletion_log_have_the_stored_format():
    fields = [(b"k" * size, ms, ms > 127) for size in (1, 255, 256, 2**16) for ms in (0, 127, 128, 2**16, 2**47)]
    entries, out = [deletion_log.Deletion(7**at, *each) for at, each in enumerate(fields)], Entries()
    keys = [deletion_log.entry_key("default", 3, entry.seq) for entry in entries]
    tombstones_encode(entries, keys[0][:-8], out)
    assert list(out.pairs(0, len(out))) == list(zip(keys, map(encode_meta, keys, fields), strict=True))


def test_a_transaction_reads_the_same_deadline_rows_as_its_bucket(crdtsync_node):
    node, store = crdtsync_node, crdtsync_node.local.store
    rowkeys = [expiry.HEAD + scope for scope in (b"k\0", b"k\0mf\0", b"other\0")]
    for write in (
        lambda: node.map("k").update({"f": 1}, ttl=100),
        lambda: node.expire("k", 200),
        lambda: node.map("k").lwwregister("f").set(2, ttl=50),
        lambda: node.expire("k", None),
        lambda: node.delete("k"),
        lambda: node.map("k").lwwregister("f").set(3, ttl=50),
    ):
        write()
        read = store.transact("default", lambda txn: [(txn.get(key), txn._bucket.get(key)) for key in rowkeys])
        assert all(ours == stored for ours, stored in read) and any(stored for _, stored in read)
