"""The staged pages of a delta survive a restart, stay invisible, and are applied atomically."""

from __future__ import annotations

from pathlib import Path

import pytest

from crdtsync.config import Config
from crdtsync.errors import BadTransfer, RowDamaged
from crdtsync.storage.integrity.check import check
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import ROWS
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.util.timeslice import run_to_end
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import increment, open_store_on, set_register

BUCKET = "default"


def opened(path: Path | None, name: str) -> Store:
    store = Store.open(path, Config(name=name))
    store.identity.publish(1)
    return store


def sender() -> Store:
    """Return a store with registers around a counter of several cells."""
    store = opened(None, "edge")
    for number in range(6):
        store.identity.new_actor()
        store.transact(BUCKET, lambda txn: (set_register(txn, f"{'az'[number % 2]}{number}", 1), increment(txn, "c")))  # noqa: B023
    return store


def test_a_page_never_ends_inside_a_counter() -> None:
    delta = run_to_end(sender().deltas.read_sorted(BUCKET, {}, 2**20))
    assert delta is not None
    counts, after = [], b""
    while after or not counts:
        rows, after = delta.page(after, 1)
        counts.append(rows.count)
    assert counts == [1, 1, 1, 6, 1, 1, 1]


@pytest.mark.parametrize("lost_events", [False, True])
def test_pages_survive_a_restart(tmp_path: Path, lost_events: bool) -> None:
    source, store = sender(), opened(tmp_path, "server")
    target = source.buckets.clock(BUCKET)
    rows, after = source.deltas.scan_changes(BUCKET, {}, b"", 150)
    cursor = {}, target, {}, target, after
    store.spool.add(BUCKET, "edge", store.applier.decode(BUCKET, rows), cursor)
    store.close()
    assert after and not check(tmp_path).problems

    store = opened(tmp_path, "server")
    assert store.spool.cursor(BUCKET, "edge") == cursor
    assert store.buckets.names() == [] and store.staging.progress(BUCKET) is None
    rest = [store.applier.decode(BUCKET, source.deltas.scan_changes(BUCKET, {}, after, 2**20)[0])]
    if lost_events:
        with pytest.raises(BadTransfer):
            store.spool.apply(BUCKET, "edge", rest, dict.fromkeys(target, 1), {}, 0)
    else:
        store.spool.apply(BUCKET, "edge", rest, target, {}, 0)
    assert store.buckets.digest() == (0 if lost_events else source.buckets.digest()) and not store.spool.names()
    store.close()


def test_corrupt_pages_are_dropped_so_that_the_transfer_starts_again() -> None:
    source, disk, table = sender(), MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table)
    store.identity.publish(1)
    target = source.buckets.clock(BUCKET)
    page, after = source.deltas.scan_changes(BUCKET, {}, b"", 150)
    store.spool.add(BUCKET, "edge", store.applier.decode(BUCKET, page), ({}, target, {}, target, after))
    store.close()
    rows = table.database(ROWS)
    rows[min(rows)] += b"!"

    store = open_store_on(disk, table)
    with pytest.raises(RowDamaged):
        store.spool.system_rows(BUCKET, "edge")
    assert store.spool.cursor(BUCKET, "edge") is None
