"""`len`, `bool` and `value` of large sets and maps neither rescan nor hold the lock throughout."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pytest

import crdtsync
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.bulk import SCAN_SLICE

COUNT = SCAN_SLICE + 500


@contextmanager
def rows_scanned() -> Iterator[list[Any]]:
    found: list[Any] = []
    scan_page = Bucket.scan_page

    def counting(*arguments: Any) -> Any:
        rows, rest = scan_page(*arguments)
        found.extend(rows)
        return rows, rest

    with mock.patch.object(Bucket, "scan_page", counting):
        yield found


@contextmanager
def between_slices(node: crdtsync.Node, write: Callable[[], None]) -> Iterator[None]:
    """Write once, at the first pause of a long read. The write fails if the reader still holds the lock."""
    pending = [write]
    with mock.patch.object(node._store.core, "let_others_in", lambda: pending and pending.pop()()):
        yield
    assert not pending


@pytest.mark.parametrize("nested", [False, True])
def test_len_and_bool_of_a_set_do_not_rescan(node: crdtsync.Node, nested: bool) -> None:
    ids = (node.map("m") if nested else node).orset("ids")
    ids.update(range(COUNT))
    node._store.checkpoint()
    assert ids
    with rows_scanned() as rows:
        assert ids and len(rows) < 50
    assert len(ids) == COUNT
    with rows_scanned() as rows:
        ids.add(-1)
        ids.add(0)
        ids.discard(5)
        with node.batch():
            ids.update([-2, -3])
            ids.discard(-2)
        assert (len(ids), bool(ids)) == (COUNT + 1, True) and len(rows) < 50
    ids.clear()
    with rows_scanned() as rows:
        assert (len(ids), bool(ids), rows) == (0, False, [])


def test_len_counts_writes_on_both_sides_of_the_scan_position(node: crdtsync.Node) -> None:
    ids = node.orset("ids")
    ids.update(range(10, COUNT))

    def write() -> None:
        ids.update([0, 1, 2, COUNT])
        ids.discard(10)
        ids.discard(COUNT - 1)

    with between_slices(node, write):
        assert len(ids) == COUNT - 10 + 2


@pytest.mark.parametrize("kind", ["set", "map", "key"])
def test_a_large_value_is_consistent_under_concurrent_writes(node: crdtsync.Node, kind: str) -> None:
    names = [f"{number:05}" for number in range(COUNT)]
    if kind == "set":
        handle: Any = node.orset("large")
        handle.update(names)
    else:
        handle = node.map("large")
        handle.update(dict.fromkeys(names, 1))

    def write() -> None:
        with node.batch():
            handle.remove(names[0])
            handle.remove(names[-1])

    with between_slices(node, write):
        assert sorted(node.get("large") if kind == "key" else handle.value) == names[1:-1]
    assert not node._store.core.on_change


def test_equal_elements_are_noticed_across_the_slices_of_a_large_set(node: crdtsync.Node) -> None:
    members = node.orset("s")
    members.update(range(-2500, 1))
    assert members.value == set(range(-2500, 1))
    members.add(0.0)
    assert len(node.get("s")) == 2502 and isinstance(node.get("s"), list)


def test_bool_finds_an_element_among_many_tombstones(open_node: Callable[..., crdtsync.Node]) -> None:
    node = open_node(collect_interval=60.0)
    ids = node.orset("ids")
    ids.update(range(COUNT))
    ids.clear()
    assert not ids
    with between_slices(node, lambda: ids.add(0)):
        assert ids
