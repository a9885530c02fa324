"""A delta that is most of a bucket is scanned, or refused without being read."""

import pytest

from crdtsync.datatypes import lwwregister
from crdtsync.rows import values
from crdtsync.rows.keys import top
from crdtsync.storage import view
from crdtsync.storage.sync import delta_reader
from crdtsync.storage.util.timeslice import run_to_end
from tests.storage.edges import Machine, Time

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
