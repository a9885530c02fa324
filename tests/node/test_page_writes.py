"""Large batches of registers and flat records write what the slow path writes, and so do lists and dicts in them."""

from __future__ import annotations

import datetime
import random
from collections.abc import Callable
from contextlib import ExitStack
from decimal import Decimal
from functools import partial
from typing import Any
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import crdtsync
from crdtsync.errors import FieldTypeError, InvalidKey, InvalidValue, ValueTooLarge
from crdtsync.handles import key_calls
from crdtsync.handles.records import FAST
from crdtsync.rows import values
from crdtsync.storage.table.encoding import unpack
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal import record_types
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.storage.wal.record_types import WRITE
from tests.lengths import cases
from tests.node.declining import NO_RECORDS
from tests.node.test_fast_paths import PLAIN, Replica, bucket_on, outcome
from tests.storage.helpers import NOW, check_invariants, open_store, open_store_on, publish, pull, rows_of

VALUES = [None, 0, 1, "text", Decimal("1.50"), datetime.time(1, 2), [1, {"b": 2, "a": None}], {"x": [1.5]}, {}]
JSON = st.recursive(
    PLAIN | st.sampled_from([float("nan"), -0.0, "\ud800", (1,), list(range(16)), dict.fromkeys("abcdefghijklmnop")]),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(max_size=3) | st.just(1), inner),
    max_leaves=8,
)


def write_page(replica: Replica, seed: int) -> None:
    """Write a batch in which, for some seeds, an operation does not belong in a page."""
    generator, bucket = random.Random(seed), replica.bucket
    names = [f"k{number}" for number in generator.sample(range(300), 80)]
    records = {name: {field: generator.choice(VALUES) for field in generator.sample("abcd", 2)} for name in names}
    odd_name = generator.choice([*names[:3], "k7"])
    odd_writes = [
        lambda: None, lambda: None, lambda: None,
        lambda: bucket.delete(odd_name),
        lambda: bucket.lwwregister(odd_name).set("again"),
        lambda: bucket.map(odd_name).update({"a": "again", "e": {"inner": 1}}),
        lambda: bucket.map(odd_name).remove("a"),
        lambda: bucket.map(odd_name).pncounter("counter").increment(),
    ]  # fmt: skip
    with bucket.batch():
        bucket.set_many(names[:40], [generator.randrange(3) for _ in range(40)])
        bucket.update_many({name: records[name] for name in names[:40]}, nested=False)
        generator.choice(odd_writes)()
        bucket.update_many({name: records[name] for name in names[40:]}, nested=False)


def on_the_slow_path(replica: Replica, seed: int) -> None:
    with (
        replica.kernels(),
        mock.patch.object(key_calls, "FAST", NO_RECORDS),
        mock.patch.object(key_calls, "batch_records", return_value=False),
    ):
        write_page(replica, seed)


def logged(replica: Replica, write: Callable[[], None]) -> tuple[Any, list[Any]]:
    """Return the outcome of a write and its WAL records, with the rows that replay makes of them."""
    wal = replica.store.wal
    with mock.patch.object(wal, "record", wraps=wal.record) as record:
        result = outcome(write)
    payloads = [unpack(call.args[0]) for call in record.call_args_list]
    return result, [[*each[:-1], record_types.rows_of(each[-1])] if each[0] == WRITE else each for each in payloads]


@pytest.mark.parametrize("seed", range(6))
def test_pages_write_and_log_the_same_rows_as_the_slow_path(seed: int) -> None:
    generator, writes = random.Random(seed), 0
    with ExitStack() as stores:
        fast, slow = (Replica(open_store_on(MemoryDisk(), MemoryMap()), is_fast) for is_fast in (True, False))
        peer = Replica(open_store(seed=2, now=NOW + 1000), True)  # its stamps are later than those of a page
        for replica in (fast, slow, peer):
            stores.callback(replica.store.abandon)
            publish(replica.store)
        for _ in range(10):
            page = generator.getrandbits(32)
            result, records = logged(fast, partial(write_page, fast, page))
            assert (result, records) == logged(slow, partial(on_the_slow_path, slow, page))
            writes += sum(record[0] == WRITE for record in records)
            step = generator.choice(["checkpoint", "freeze", "collect", "remote", "read"])
            if step == "remote":
                write_page(peer, page + 1)
                pull(fast.store, peer.store), pull(slow.store, peer.store)
            elif step == "read":
                names = [f"k{number}" for number in range(300)]
                assert [fast.bucket.get(name) for name in names] == [slow.bucket.get(name) for name in names]
            else:
                for replica in (fast, slow):
                    outcome(partial(getattr(replica, step), None))
        assert writes and rows_of(fast.store) == rows_of(slow.store)
        assert fast.notified == slow.notified
        check_invariants(fast.store)


def test_a_page_of_new_and_old_records_needs_no_other_path(node: crdtsync.Node) -> None:
    names = [f"k{number}" for number in range(100)]
    node.update_many({name: {"a": 1} for name in names[:50]})
    with mock.patch.object(Txn, "run_fast", side_effect=lambda operations, first: first), node.batch():
        node.set_many([f"state/{name}" for name in names], names)
        node.update_many({name: dict(zip("abcdefghi", VALUES, strict=True)) for name in names}, nested=False)
    assert node.get("k0") == node.get("k99") == dict(zip("abcdefghi", VALUES, strict=True))


def test_a_field_of_another_type_fails_the_entire_page(node: crdtsync.Node) -> None:
    node.map("k70").gcounter("b").increment()
    with pytest.raises(FieldTypeError):
        node.update_many({f"k{number}": {"a": 1, "b": 2} for number in range(100)})
    assert node.get("k70") == {"b": 1}
    assert list(node.keys()) == ["k70"]


@pytest.mark.parametrize("batched", [False, True])
def test_without_nesting_a_dict_replaces_the_field(node: crdtsync.Node, batched: bool) -> None:
    node.map("k").update({"document": {"old": 1}, "other": 2})
    for document in ({"a": {"b": 1}}, {"c": (1, 2)}, {}):
        with node.batch() if batched else ExitStack():
            node.update_many({"k": {"document": document}}, nested=False)
        assert node.get("k") == {"document": document, "other": 2}
        assert node.map("k").lwwregister("document").value == document


@settings(max_examples=cases(50))
@given(JSON, st.sampled_from([1, 2, 16]), st.sampled_from([12, 40, 1 << 20]))
def test_lists_and_dicts_are_encoded_like_the_reference(value: Any, depth_max: int, bytes_max: int) -> None:
    store = open_store()
    bucket = bucket_on(store)
    bucket.depth_max, bucket.value_bytes_max = depth_max, bytes_max
    operation = FAST.record_operation(bucket, "k", {"field": value}, False)
    store.abandon()
    try:
        expected = values.encode(value, depth_max, bytes_max)
    except (InvalidValue, ValueTooLarge):
        assert operation is None
    else:
        assert (type(value) is dict and operation is None) or FAST.expanded([operation])[0][2] == expected


def test_read_list_agrees_with_read_many(node: crdtsync.Node) -> None:
    bucket, names = node.bucket("pages"), ["old", "new", "absent", "expired", "é"]
    assert bucket.read_list(names, type="lwwregister") == [None] * 5
    for name in ("old", "é", "expired", "new"):
        node._store.checkpoint()
        bucket.lwwregister(name).set([name])
        bucket.map(name).update({"name": name})
    bucket.expire("expired", 100)
    with mock.patch.object(node._store.core.hybrid, "_now_ms", lambda: 2**42):
        for kind in ("lwwregister", "map", "pncounter"):
            for some in (names, names[:3], []):
                assert bucket.read_list(some, type=kind) == bucket.read_many(some, type=kind).tolist()
        assert bucket.read_list(names, type="lwwregister") == [["old"], ["new"], None, None, ["é"]]
    with pytest.raises(InvalidKey, match=r"keys\[1\]"):
        bucket.read_list(["old", ""], type="map")
