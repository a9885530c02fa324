"""Listings do not starve writers: each hold of the store lock reads a bounded number of rows and bytes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from crdtsync import Node
from crdtsync.kernels import RowList, RowSink
from crdtsync.storage import bucket
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.bulk import SCAN_SLICE

pytestmark = pytest.mark.slow

ELEMENTS = range(5 * SCAN_SLICE)
FIELDS = [f"{number:05}" for number in range(5000)]
NAMES = [f"r{number:02}" for number in range(50)]


class CountingLock:
    """A wrapper of the store lock that counts the rows and bytes read during each hold."""

    def __init__(self, lock: Any) -> None:
        self._lock, self._rows, self._bytes, self.most, self.most_bytes = lock, 0, 0, 0, 0

    def __enter__(self) -> None:
        self._lock.__enter__()
        self._rows = self._bytes = 0

    def __exit__(self, *error: object) -> None:
        self._lock.__exit__(*error)

    def read(self, sink: RowSink, count: int) -> None:
        self._rows += count
        if isinstance(sink, RowList):
            self._bytes += sum(len(key) + len(image) for key, image in sink.rows)
        self.most, self.most_bytes = max(self.most, self._rows), max(self.most_bytes, self._bytes)


def instrument(node: Node, monkeypatch: pytest.MonkeyPatch) -> CountingLock:
    lock_stats, feed_page = CountingLock(node._store.lock), Bucket.feed_page

    def counting(bucket: Bucket, sink: RowSink, *arguments: Any) -> bytes | None:
        had, rest = sink.scanned, feed_page(bucket, sink, *arguments)
        lock_stats.read(sink, sink.scanned - had)
        return rest

    for owner in (node._store, node._store.core, node._store.wal):
        monkeypatch.setattr(owner, "lock", lock_stats)
    monkeypatch.setattr(Bucket, "feed_page", counting)
    return lock_stats


@pytest.fixture
def lock_stats(node: Node, monkeypatch: pytest.MonkeyPatch) -> CountingLock:
    """Fill the node with a large set, a large map and some counters, and instrument its lock."""
    node.add_many(["large"] * len(ELEMENTS), ELEMENTS)
    with node.batch():
        for name in FIELDS:
            node.map("wide").flag(name).enable()
    node.increment_many(["a", "large", "wide", "z"], [1, 2, 3, 4])
    node.gcounter("large").increment(5)
    return instrument(node, monkeypatch)


@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (lambda node: pairs(node, "pncounter", 100), [("a", 1), ("large", 2), ("wide", 3), ("z", 4)]),
        (lambda node: pairs(node, "pncounter", 1), [("a", 1), ("large", 2), ("wide", 3), ("z", 4)]),
        (lambda node: pairs(node, "gcounter", 100), [("large", 5)]),
        (lambda node: pairs(node, "flag", 100), []),
        (lambda node: list(node.keys()), ["a", "large", "wide", "z"]),
        (lambda node: len(node.orset("large")), len(ELEMENTS)),
        (lambda node: len(node.map("wide")), len(FIELDS)),
        (lambda node: list(node.map("wide")), FIELDS),
    ],
    ids=["counters", "counters one by one", "gcounters", "flags", "keys", "len of a set", "len of a map", "fields"],
)
def test_one_lock_hold_reads_at_most_a_slice(
    node: Node, lock_stats: CountingLock, read: Callable[[Node], Any], expected: Any
) -> None:
    assert read(node) == expected
    assert 0 < lock_stats.most <= SCAN_SLICE + 1


@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (lambda node: pairs(node, "pncounter", 100), [("a", 1), ("z", 2)]),
        (lambda node: [key for key, _ in pairs(node, "lwwregister", 100)], NAMES),
        (lambda node: list(node.keys()), ["a", *NAMES, "z"]),
        (lambda node: [item.key for item in node.items()], ["a", *NAMES, "z"]),
    ],
    ids=["counters", "registers", "keys", "items"],
)
def test_one_lock_hold_reads_few_large_values(
    node: Node, monkeypatch: pytest.MonkeyPatch, read: Callable[[Node], Any], expected: Any
) -> None:
    node.increment_many(["a", "z"], [1, 2])
    for name in NAMES:
        node.lwwregister(name).set(b"x" * 10_000)
    monkeypatch.setattr(bucket, "READ_BYTES_MAX", 50_000)
    lock_stats = instrument(node, monkeypatch)
    assert read(node) == expected
    assert 0 < lock_stats.most_bytes < 80_000  # the limit, one value over it, and a reread of the last


def pairs(node: Node, type: str, rows: int) -> list[tuple[str, int]]:
    pages = node.columns(type=type, rows=rows)
    return [pair for page in pages for pair in zip(page.keys.tolist(), page.values.tolist(), strict=True)]
