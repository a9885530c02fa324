"""A payload that is larger than a segment of the write-ahead log takes no more segments than it needs."""

from __future__ import annotations

import random

import pytest

from crdtsync.kernels import Signal
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.storage.wal.journal import Journal
from crdtsync.storage.wal.replay import replay

SEGMENT = 4096


@pytest.mark.parametrize(("before", "segments"), [(10, 2), (1500, 2), (3000, 3)])
def test_a_large_payload_begins_in_a_segment_that_is_at_most_half_full(before: int, segments: int) -> None:
    disk, rng = MemoryDisk(), random.Random(1)
    journal = Journal(disk, 7, SEGMENT, number=1, record=1, seed=0, synced=0, appended=Signal())
    start, payloads = journal.position(), [rng.randbytes(before), rng.randbytes(5000)]
    for payload in payloads:
        journal.append(payload)
    assert journal.segments() == segments
    replayed: list[bytes] = []
    assert not replay(disk, 7, start, replayed.append).problem
    assert replayed == payloads
