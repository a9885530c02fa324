"""Listings let writers in: under one hold of the store's lock they read no more than a slice of rows, or of bytes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from crdtsync import Node
from crdtsync.rows.packed import Row
from crdtsync.storage import bucket
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.bulk import SCAN_SLICE

ELEMENTS = range(5 * SCAN_SLICE)
FIELDS = [f"{number:05}" for number in range(5000)]
NAMES = [f"r{number:02}" for number in range(50)]


class Holds:
    """The store's lock, which counts the rows that are read under each hold of it."""

    def __init__(self, lock: Any) -> None:
        self._lock, self._rows, self._bytes, self.most, self.most_bytes = lock, 0, 0, 0, 0

    def __enter__(self) -> None:
        self._lock.__enter__()
        self._rows = self._bytes = 0

    def __exit__(self, *error: object) -> None:
        self._lock.__exit__(*error)

    def read(self, rows: list[Row], going_on: bytes | None) -> tuple[list[Row], bytes | None]:
        self._rows += len(rows)
        self._bytes += sum(len(key) + len(image) for key, image in rows)
        self.most, self.most_bytes = max(self.most, self._rows), max(self.most_bytes, self._bytes)
        return rows, going_on


def watch(node: Node, monkeypatch: pytest.MonkeyPatch) -> Holds:
    holds, scan_page = Holds(node._store.lock), Bucket.scan_page
    for owner in (node._store, node._store.core, node._store.wal):
        monkeypatch.setattr(owner, "lock", holds)
    monkeypatch.setattr(Bucket, "scan_page", lambda *args: holds.read(*scan_page(*args)))
    return holds


@pytest.fixture
def holds(node: Node, monkeypatch: pytest.MonkeyPatch) -> Holds:
    """Watches a node of one large set, and one large map, among counters."""
    node.add_many(["large"] * len(ELEMENTS), ELEMENTS)
    with node.batch():
        for name in FIELDS:
            node.map("wide").flag(name).enable()
    node.increment_many(["a", "large", "wide", "z"], [1, 2, 3, 4])
    node.gcounter("large").increment(5)
    return watch(node, monkeypatch)


@pytest.mark.parametrize(
    ("ask", "answer"),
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
def test_a_hold_reads_no_more_than_a_slice(node: Node, holds: Holds, ask: Callable[[Node], Any], answer: Any) -> None:
    assert ask(node) == answer
    assert 0 < holds.most <= SCAN_SLICE + 1


@pytest.mark.parametrize(
    ("ask", "answer"),
    [
        (lambda node: pairs(node, "pncounter", 100), [("a", 1), ("z", 2)]),
        (lambda node: [key for key, _ in pairs(node, "lwwregister", 100)], NAMES),
        (lambda node: list(node.keys()), ["a", *NAMES, "z"]),
        (lambda node: [item.key for item in node.items()], ["a", *NAMES, "z"]),
    ],
    ids=["counters", "registers", "keys", "items"],
)
def test_a_hold_reads_few_large_values(
    node: Node, monkeypatch: pytest.MonkeyPatch, ask: Callable[[Node], Any], answer: Any
) -> None:
    node.increment_many(["a", "z"], [1, 2])
    for name in NAMES:
        node.lwwregister(name).set(b"x" * 10_000)
    monkeypatch.setattr(bucket, "READ_BYTES_MAX", 50_000)
    holds = watch(node, monkeypatch)
    assert ask(node) == answer
    assert 0 < holds.most_bytes < 80_000  # one value more than that, and the last one once again, as it may go on


def pairs(node: Node, type: str, rows: int) -> list[tuple[str, int]]:
    pages = node.columns(type=type, rows=rows)
    return [pair for page in pages for pair in zip(page.keys.tolist(), page.values.tolist(), strict=True)]
