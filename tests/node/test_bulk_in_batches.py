"""Inside a batch, `set_many` and `update_many` record what the same calls on handles record."""

from __future__ import annotations

import shutil
import threading
from contextvars import copy_context
from datetime import UTC, datetime
from decimal import Decimal

import pytest

import crdtsync
from crdtsync.errors import BatchMisuse, BatchTooLarge, FieldTypeError, InvalidKey, InvalidValue
from crdtsync.handles.batches import CURRENT
from crdtsync.handles.records import FAST

SCALARS = [None, True, -7, 1.5, "é", b"b" * 300, Decimal("1.50"), datetime(2025, 1, 2, tzinfo=UTC)]


def recorded(write):
    """Return the operations that a function adds to a batch, their size, and the contents afterwards."""
    with crdtsync.open(None) as node:
        with node.batch():
            write(node)
            batch = CURRENT.get()
        operations = [(verb.name, place.prefix, argument) for verb, place, argument in FAST.expanded(batch.operations)]
        return operations, batch.bytes, list(node.items())


@pytest.mark.parametrize("values", [SCALARS, [*SCALARS, [1]], [1, {"a": [2], "b": {"c": 3}}, 4], [1, {}], []])
def test_bulk_calls_record_the_operations_of_handles(values):
    keys = [f"é{number % 6}" for number in range(len(values))]
    records = {f"m{number}": {"value": value, "number": number} for number, value in enumerate(values)}

    def in_bulk(node):
        node.set_many(keys, values)
        node.update_many(records)

    def one_by_one(node):
        for key, value in zip(keys, values, strict=True):
            node.lwwregister(key).set(value)
        for key, record in records.items():
            node.map(key).update(record)

    assert recorded(in_bulk) == recorded(one_by_one)


def test_a_refused_call_adds_nothing_to_the_batch(node):
    large, other = b"x" * 1_000_000, node.bucket("other")
    refused = [
        (InvalidKey, lambda: node.set_many(["a", ""], [1, 2])),
        (InvalidKey, lambda: node.update_many({"a": {"f": 1}, 5: {"f": 1}})),
        (InvalidValue, lambda: node.set_many(["a", "b"], [1])),
        (InvalidValue, lambda: node.set_many(["a", "b"], [1, float("nan")])),
        (InvalidValue, lambda: node.update_many({"a": {"f": 1}, "b": 2})),
        (BatchTooLarge, lambda: node.set_many(list("abcd"), [large] * 4)),
        (BatchTooLarge, lambda: node.update_many({key: {"f": large} for key in "abcd"})),
        (BatchTooLarge, lambda: node.update_many({key: {"f": [large]} for key in "abcd"})),
        (InvalidValue, lambda: node.update_many({"a": {"f": [1]}, "b": {"f": [object()]}})),
        (BatchMisuse, lambda: other.set_many(["a"], [1])),
        (BatchMisuse, lambda: other.update_many({"a": {"f": 1}})),
    ]
    with node.batch():
        node.set_many(["kept"], [large])
        for error, call in refused:
            with pytest.raises(error):
                call()
    assert (list(node.keys()), list(other.keys())) == (["kept"], [])


def test_another_thread_writes_outside_the_batch(node):
    with pytest.raises(KeyError), node.batch():
        node.set_many(["discarded"], [1])
        thread = threading.Thread(target=copy_context().run, args=(node.set_many, ["kept"], [1]))
        thread.start()
        thread.join()
        raise KeyError
    assert list(node.keys()) == ["kept"]


def test_records_between_removals_keep_their_order_and_their_checks(node):
    node.map("counted").pncounter("n").increment()
    node.map("timed").update({"a": 0}, ttl=3600)
    for name in ("plain", "timed"):
        with node.batch():
            node.update_many({name: {"a": 1, "b": 1}, "gone": {"a": 1}})
            node.delete(name)
            node.update_many({name: {"b": 2, "c": 2}})
            node.delete("gone")
            node.update_many({name: {"c": 3}})
        assert (node.get(name), node.get("gone")) == ({"b": 2, "c": 3}, None)
    with pytest.raises(FieldTypeError), node.batch():
        node.delete("plain")
        node.update_many({"counted": {"a": 1, "n": 2}})
    assert node.get_many(["plain", "counted"]) == [{"b": 2, "c": 3}, {"n": 1}]


def test_records_that_were_read_as_missing_are_found_after_a_large_batch_and_its_replay(tmp_path):
    records = {f"m{number}": {"a": "x" * 2000, "b": number} for number in range(1000)}  # the WAL releases the GIL
    with crdtsync.open(tmp_path / "store", checkpoint_interval=3600) as node:
        node.map("first").update({"a": 1})
        assert node.read_many(list(records), type="map").tolist() == [{}] * len(records)
        with node.batch():
            node.update_many(records)
        assert node.read_many(list(records), type="map").tolist() == list(records.values())
        shutil.copytree(tmp_path / "store", tmp_path / "crashed")
    with crdtsync.open(tmp_path / "crashed") as node:
        assert node.get_many(records) == list(records.values())


def test_records_between_other_writes_see_the_types_of_their_fields(node):
    node.map("first").update({"a": 1})
    with pytest.raises(FieldTypeError), node.batch():
        node.set_many(["m"], [1])
        node.map("m").pncounter("n").increment()
        node.set_many(["m"], [2])
        node.update_many({"m": {"n": 5}})
    with node.batch():
        for number in range(3):
            node.set_many(["m", "other"], [number, number])
            node.update_many({"m": {"n": number, f"f{number}": 1}})
    assert (node.map("m").value, node.lwwregister("m").value) == ({"f0": 1, "f1": 1, "f2": 1, "n": 2}, 2)


def test_a_page_of_updates_checks_and_changes_records_that_are_only_in_the_table(tmp_path):
    names = [f"m{number}" for number in range(600)]
    with crdtsync.open(tmp_path) as node:
        node.update_many({name: {"a": 0, "b": 0} for name in names})
        node.map(names[-1]).pncounter("n").increment()
    with crdtsync.open(tmp_path) as node:
        with pytest.raises(FieldTypeError):
            node.update_many({name: {"n": 5} for name in names})
        for turn in (1, 2, 3):
            with node.batch():
                node.update_many({name: {"a": turn} for name in names})
                node.update_many({name: {"a": turn, "c": -turn} for name in names})
        assert node.get_many(names[:-1]) == [{"a": 3, "b": 0, "c": -3}] * 599
