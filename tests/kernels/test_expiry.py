"""The compiled loops of expiry and garbage collection leave a store as the pure ones do."""

import random
from functools import partial

import pytest

from crdtsync.clocks.stability import Holders
from crdtsync.datatypes import expiry, lwwregister, pncounter
from crdtsync.kernels import values_set
from crdtsync.kernels.pure import expiry as pure_expiry
from crdtsync.kernels.pure import tombstones as pure_tombstones
from crdtsync.rows import values
from crdtsync.rows.keys import MAP, top
from crdtsync.storage import deadlines, gc, sweeper
from crdtsync.storage.feed import deletion_log
from tests.storage.edges import Machine, Time
from tests.storage.helpers import rows_of

ALONE = Holders(frozenset(), True, 0, 0, {})


def write(rng, txn):
    name = f"ké{rng.randrange(12)}"
    place = rng.choice([top(name, lwwregister.CODE)] * 4 + [top(name, MAP).inside("f", lwwregister.CODE)])
    if rng.random() < 0.1:
        pncounter.ADD.run(txn, top(name, pncounter.CODE), 1)
    lwwregister.write(txn, place, values.encode(rng.randrange(2)))  # which makes an earlier deadline void
    if rng.random() < 0.8:
        expiry.put_deadline(txn, expiry.scope_of(place), rng.choice([5, 5, 7, 2**62, expiry.NEVER]))


def history(seed):
    store, rng, states = Machine("a", Time()).store, random.Random(seed), []
    for _ in range(25):
        for _ in range(rng.randint(1, 9)):
            store.transact("default", partial(write, rng))
        bucket, stable = store.buckets.get("default"), store.buckets.clock("default")
        store.transact("default", partial(sweeper.Sweeper(store.core, bucket).step, holders=ALONE))
        if rng.random() < 0.3:
            store.checkpoint()
        done = store.gc.collect("default", stable, rng.choice([0, 2**63]))
        logged = [store.core.deletions.read(store.core.reader(), "default", at, 0, 9999, 9999) for at in bucket.clock]
        index = repr((bucket.expiring, bucket.deadlines.by_due, bucket.deadlines.scheduled, len(bucket.deadlines)))
        states.append((rows_of(store), done, logged, index, dict(bucket.floor), bucket.stamp_floor))
    return states


@pytest.mark.parametrize("payload", [[1, 2, "a"], [1, 2, "a", 3, 4], [1, True, "a", 3], [1, 2**70, "a", 3], "text"])
def test_a_deadline_that_the_index_could_not_read_is_refused(payload):
    assert not expiry.is_plain_row(expiry.HEAD + b"k\0", values_set(None, 0, 1, values.encode(payload)))
    with pytest.raises(ValueError, match="deadline"):
        expiry.check(b"\1k\0", [payload])


@pytest.mark.parametrize("seed", range(3))
def test_both_kernels_give_the_same_history(monkeypatch, seed):
    monkeypatch.setattr(sweeper, "SCOPES_MAX", 4)
    compiled = history(seed)
    for module in (deadlines, gc, sweeper, deletion_log):
        for name, kernel in (vars(pure_expiry) | vars(pure_tombstones)).items():
            if name.startswith(("deadlines_", "scopes_remove", "tombstones_")) and hasattr(module, name):
                monkeypatch.setattr(module, name, kernel)
    assert history(seed) == compiled and any(state[1].rows for state in compiled)
