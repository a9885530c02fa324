"""The compiled loops of expiry and garbage collection leave a store as the pure ones do."""

import random
from contextlib import closing
from functools import partial

import pytest

from crdtsync.clocks.stability import Holders
from crdtsync.datatypes import expiry, lwwregister, pncounter
from crdtsync.kernels import Entries, tombstones_encode, values_set
from crdtsync.kernels.pure import expiry as pure_expiry
from crdtsync.kernels.pure import tombstones as pure_tombstones
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, top
from crdtsync.storage import cache, deadlines, gc, sweeper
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
def test_both_kernels_give_the_same_history(monkeypatch, tmp_path, is_on_disk, seed):
    monkeypatch.setattr(sweeper, "SCOPES_MAX", 4)
    with closing(open_store(tmp_path / "compiled" if is_on_disk else None)) as store:
        compiled = history(store, seed)
    for module in (cache, deadlines, gc, sweeper, deletion_log):
        for name, kernel in (vars(pure_expiry) | vars(pure_tombstones)).items():
            if name.startswith(("deadlines_", "scopes_remove", "tombstones_")) and hasattr(module, name):
                monkeypatch.setattr(module, name, kernel)
    with closing(open_store(tmp_path / "pure" if is_on_disk else None)) as store:
        assert history(store, seed) == compiled and any(state[1].rows for state in compiled)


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


@pytest.mark.parametrize("encode", [tombstones_encode, pure_tombstones.tombstones_encode], ids=["chosen", "pure"])
def test_entries_of_the_deletion_log_have_the_stored_format(encode):
    fields = [(b"k" * size, ms, ms > 127) for size in (1, 255, 256, 2**16) for ms in (0, 127, 128, 2**16, 2**47)]
    entries, out = [deletion_log.Deletion(7**at, *each) for at, each in enumerate(fields)], Entries()
    keys = [deletion_log.entry_key("default", 3, entry.seq) for entry in entries]
    encode(entries, keys[0][:-8], out)
    assert list(out.pairs(0, len(out))) == list(zip(keys, map(encode_meta, keys, fields), strict=True))
