"""The compiled write path produces the same timestamps as the hybrid clock, for any wall-clock time."""

from __future__ import annotations

import random

import pytest

from crdtsync import kernels
from crdtsync.clocks.hybrid import STAMP_LAST, HybridClock
from crdtsync.datatypes import lwwregister
from crdtsync.rows import values
from crdtsync.rows.keys import top
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import config

TIMES = [-5, 0, 1_700_000_000_000, 2**47 - 1, 2**47, 2**47 + 1, (STAMP_LAST >> 16) - 1]


@pytest.mark.parametrize("before", TIMES)
@pytest.mark.parametrize("now", TIMES)
def test_register_timestamp_matches_the_hybrid_clock(before: int, now: int) -> None:
    wall = [before]
    disk, table, place = MemoryDisk(), MemoryMap(), top("r", lwwregister.CODE)
    store = Store.open(None, config(), disk=disk, maps=lambda: table, random=random.Random(1), now_ms=lambda: wall[0])
    payload = values.encode("value")
    store.transact("default", lambda txn: lwwregister.write(txn, place, payload))

    def stamp() -> int:
        bucket = store.buckets.get("default")
        image = None if bucket is None else bucket.get(place.prefix)
        assert image is not None
        return kernels.row_latest(image)[0]

    for at in (before, now, now):
        wall[0] = at
        expected = HybridClock(lambda: wall[0]).stamp(stamp())
        record = store.core.writer.write("default", lwwregister.SET, place, payload)
        assert record and stamp() == expected
    store.close()
