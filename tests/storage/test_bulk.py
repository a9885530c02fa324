"""Bulk reads: rows come from the memtables, from the cache, or from one batched table lookup."""

from __future__ import annotations

from array import array
from typing import Any, cast

import pytest

from crdtsync.errors import RowDamaged
from crdtsync.kernels import cell_add
from crdtsync.rows.columns import keys_of
from crdtsync.storage import bulk
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.cache import ROW_OVERHEAD, Cache
from tests.storage.test_damage import damaged_pair

INT64_MAX = 2**63 - 1


class FakeBucket:
    """A fake bucket with some rows in a memtable and the rest in a table that allows only batched lookups."""

    def __init__(self, layer: dict[bytes, bytes | None], table: dict[bytes, bytes]) -> None:
        self.clock = {1: 1, 2: 1, 3: 1}
        self._layer, self._table = layer, table
        self.fetched: list[list[bytes]] = []

    def layers(self) -> Any:
        return (self._layer,), self.below

    def below(self, rowkey: bytes) -> bytes | None:
        raise AssertionError(f"{rowkey!r} was looked up individually")

    def fetch(self, rowkeys: list[bytes]) -> dict[bytes, bytes | None]:
        self.fetched.append(rowkeys)
        return {key: self._table.get(key) for key in rowkeys}


def cell(name: str, actor: int) -> bytes:
    return name.encode() + b"\0p" + actor.to_bytes(4, "big")


def test_rows_only_in_the_table_are_fetched_in_one_batch() -> None:
    layer = {cell("a", 1): cell_add(None, 1, 1, 5, 0), cell("b", 1): None}
    table = {cell("a", 2): cell_add(None, 2, 1, 0, 2), cell("c", 3): cell_add(None, 3, 1, 9, 0)}
    bucket, out = FakeBucket(layer, table), array("q", [0] * 3)
    keys = keys_of(["a", "b", "c"])
    assert bulk.read_counters(cast(Bucket, bucket), b"p", keys.buffers, 0, 3, out) == -1
    assert out.tolist() == [3, 0, 9]
    [fetched] = bucket.fetched
    assert set(fetched) == {cell(name, actor) for name in "abc" for actor in (1, 2, 3)} - layer.keys()


def test_counter_overflow_is_checked_on_the_sum_of_all_cells() -> None:
    layer = {cell("a", 1): cell_add(None, 1, 1, INT64_MAX, 0), cell("a", 2): cell_add(None, 2, 1, 10, 0)}
    table = {cell("a", 3): cell_add(None, 3, 1, 0, 10)}
    bucket, out = FakeBucket({**layer}, table), array("q", [0])
    keys = keys_of(["a"])
    assert bulk.read_counters(cast(Bucket, bucket), b"p", keys.buffers, 0, 1, out) == -1
    assert out.tolist() == [INT64_MAX]
    assert bulk.read_counters(cast(Bucket, FakeBucket({**layer}, {})), b"p", keys.buffers, 0, 1, out) == 0


def test_bulk_read_of_a_corrupt_row_raises() -> None:
    a, _, _ = damaged_pair([b"r\0l"])
    bucket = a.buckets.get("default")
    assert bucket is not None
    for _ in range(2):
        with pytest.raises(RowDamaged), a.lock:
            bulk.read_images(bucket, b"l", keys_of(["none", "r"]).buffers, 0, 2)
    with a.lock:
        assert bulk.read_images(bucket, b"l", keys_of(["none"]).buffers, 0, 1) == [None]


def test_cache_put_many_respects_the_size_limit() -> None:
    cache = Cache(10 * (ROW_OVERHEAD + 3))
    cache.put_many({b"a": b"11", b"b": None})
    assert (cache.generations[0], cache.size) == ({b"a": b"11", b"b": None}, 2 * ROW_OVERHEAD + 4)
    cache.put_many({b"%d" % number: b"22" for number in range(6)})
    assert len(cache) == 2, "a batch larger than a cache generation is not cached"
    cache.put_many({b"%d" % number: b"22" for number in range(5)})
    assert (len(cache), cache.generations[1][b"a"]) == (7, b"11"), "the older generation is still there"
    assert cache.size <= cache.bytes_max + ROW_OVERHEAD + 3
