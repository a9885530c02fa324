"""The incremental sorter gives the order of `sorted`, and leaks no references."""

from __future__ import annotations

import gc
import sys
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtsync.kernels import Sorter


def taken(sorter: Any, most: int) -> list[Any]:
    found = []
    while some := sorter.take(most):
        assert len(some) <= most
        found += some
    return found


@given(keys=st.lists(st.binary(max_size=20), unique=True), most=st.integers(1, 7))
def test_items_are_taken_in_order(keys: list[bytes], most: int) -> None:
    for items in (keys, sorted(keys), [(key, 5) for key in keys]):
        order = Sorter()
        order.add(items[: len(items) // 2])
        order.add(items[len(items) // 2 :])
        order.sort()
        assert taken(order, most) == sorted(items) and order.take(1) == []


def test_keys_with_a_common_prefix_are_compared_in_full() -> None:
    keys = [b"", b"\0", b"\0\0", b"12345678", b"123456780", b"12345678\xff", b"\xff" * 8, b"\xff" * 9]
    order = Sorter()
    order.add(keys[::-1])
    order.sort()
    assert order.take(100) == keys and order.take(0) == [] and order.take(-1) == []
    order.add([b"what all share " + key for key in keys[::-1]])
    order.sort()
    assert order.take(3) == [b"what all share " + key for key in keys[:3]]
    order.add([b"no", b"what all share \0\0\0"])
    order.sort()
    rest = [b"what all share " + key for key in (b"\0\0\0", *keys[3:])]
    assert order.take(100) == [b"no", *rest]


def test_keys_must_be_bytes() -> None:
    for item in ("text", None, 3, (None, b""), ("text",)):
        with pytest.raises(TypeError):
            Sorter().add([b"good", item])


def test_item_references_are_released() -> None:
    items = [(b"%d" % number, object()) for number in range(50)]
    before = [sys.getrefcount(item) for item in items]
    order = Sorter()
    order.add(items)
    order.sort()
    order.take(20)
    del order
    gc.collect()
    assert [sys.getrefcount(item) for item in items] == before
