"""The delta for an empty replica is the same whether the event log or a scan finds its rows."""

from __future__ import annotations

import random

import pytest

from crdtsync.storage import view
from crdtsync.storage.sync import delta_reader
from crdtsync.storage.txn import Txn
from crdtsync.storage.util import timeslice
from tests.storage.helpers import NO_BOUND, batch, open_store, publish, set_register


@pytest.mark.parametrize("seed", range(12))
def test_scanned_chunks_equal_logged_ones(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng, store = random.Random(seed), open_store(slice_rows=1)
    publish(store)
    monkeypatch.setattr(view, "SLICE", rng.choice([1, 3, 20]))
    monkeypatch.setattr(timeslice, "SORT_SLICE", 8)

    def write(txn: Txn) -> None:
        for _ in range(rng.choice([10, 100])):
            set_register(txn, f"{rng.randrange(200)}", "x" * rng.randrange(40))

    for in_table in (True, False)[: 1 + bool(seed % 4)]:
        store.transact("default", write)
        batch(store, rng, 20)
        if in_table:
            store.checkpoint()
    part_bytes = rng.choice([1, 100, 1000, 10**6])
    monkeypatch.setattr(delta_reader, "LOCKED_SLICES", 1000)
    collected = store.deltas.read("default", {}, part_bytes, NO_BOUND)
    monkeypatch.setattr(delta_reader, "LOCKED_SLICES", 0)
    assert collected is not None and collected.parts
    assert store.deltas.read("default", {}, part_bytes, NO_BOUND) == collected
    assert store.deltas.read("default", {}, part_bytes, 50) is None
