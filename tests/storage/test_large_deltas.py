"""A delta that is most of a bucket is scanned, or refused without being read."""

from unittest import mock

import pytest

from crdtsync.datatypes import lwwregister
from crdtsync.rows import values
from crdtsync.rows.keys import top
from crdtsync.storage import view
from crdtsync.storage.sync import delta_reader
from crdtsync.storage.util.timeslice import run_to_end
from tests.storage.edges import Machine, Time
from tests.storage.helpers import add, open_store

PART_BYTES = 16_384


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(view, "ESTIMATED_FROM", 1000)
    monkeypatch.setattr(delta_reader, "LOCKED_SLICES", 0)
    return Machine("a", Time()).store


def write(store, numbers):
    """Write registers into the table, and return the version vector."""
    for number in numbers:
        place, payload = top(f"k{number}", lwwregister.CODE), values.encode("x" * 100)
        store.transact("default", lambda txn, place=place, payload=payload: lwwregister.write(txn, place, payload))
    store.checkpoint()
    return dict(store.buckets.clock("default"))


def rows_in(store, clock, bytes_max):
    delta = run_to_end(store.deltas.read_sliced("default", clock, PART_BYTES, bytes_max))
    return sum(part.count for part in delta.parts)


def test_a_delta_that_is_too_large_is_refused_in_its_first_slice(store):
    clock = write(store, range(200))
    write(store, range(100, 3000))
    with pytest.raises(StopIteration) as end:
        next(store.deltas.read_sliced("default", clock, PART_BYTES, 300_000))
    assert end.value.value is None
    assert rows_in(store, clock, 450_000) == 2900


def test_many_events_on_few_rows_stay_a_delta(store):
    clock = write(store, range(1500))
    write(store, [*range(100)] * 20)
    assert rows_in(store, clock, 20_000) == 100


def test_rows_that_are_looked_up_in_several_rounds_are_sent_once(store, monkeypatch):
    monkeypatch.setattr(view, "SLICE", 10)
    monkeypatch.setattr(view, "SORTED_LOOKUPS", 25)
    clock = write(store, range(500))
    write(store, range(400, 510))
    assert rows_in(store, clock, 20_000) == 110


@pytest.mark.parametrize(("count", "needs_view"), [(600, False), (700, True)])
def test_many_rows_in_the_memtable_are_found_by_the_event_log(count, needs_view):
    store = open_store(slice_rows=10, segment_bytes=1 << 20)
    store.transact("default", lambda txn: add(txn, "set", "known"))
    clock = dict(store.buckets.clock("default"))
    for number in range(count):
        store.transact("default", lambda txn, number=number: add(txn, "set", number))
    with mock.patch.object(delta_reader, "View", wraps=view.View) as opened:
        assert rows_in(store, clock, 1 << 20) == count
    assert opened.called == needs_view and store.deltas.large_reads == 1


@pytest.mark.parametrize(("padding", "is_scanned"), [("", True), ("x" * 450, False)], ids=["small", "large"])
def test_a_sixteenth_of_the_table_is_scanned_for_if_its_rows_are_small(tmp_path, monkeypatch, padding, is_scanned):
    monkeypatch.setattr(view, "ESTIMATED_FROM", 1000)
    monkeypatch.setattr(delta_reader, "LOCKED_SLICES", 0)
    store = open_store(tmp_path, segment_bytes=1 << 22)
    store.transact("default", lambda txn: [add(txn, "set", f"{number}{padding}") for number in range(3000)])
    clock = dict(store.buckets.clock("default"))
    store.transact("default", lambda txn: [add(txn, "set", f"{number * 15}+{padding}") for number in range(200)])
    store.checkpoint()
    with mock.patch.object(view, "read_rows", wraps=view.read_rows) as scanned:
        assert rows_in(store, clock, 1 << 20) == 200
    assert scanned.called == is_scanned
    store.close()
