"""Each call sees the rows that a snapshot has left packed in the memtable, also if it is the first to look."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from crdtsync import Node
from tests.storage.helpers import bucket_of, publish
from tests.storage.test_packed_snapshots import BUCKET, stage
from tests.storage.test_snapshot_transfer import finish


def in_batch(node: Node) -> None:
    with node.batch():
        node.orset("set").discard(3)
        node.lwwregister("register").set("new")


def edit(node: Node) -> None:
    with node.map("map").edit(dict[str, Any]) as record:
        record["size"] += 1


CALLS: dict[str, Callable[[Node], Any]] = {
    "register": lambda node: node.lwwregister("register").value,
    "counter": lambda node: node.pncounter("counter").value,
    "set": lambda node: node.orset("set").value,
    "large set": lambda node: node.orset("large").value,
    "length": lambda node: len(node.orset("large")),
    "contains": lambda node: 700 in node.orset("large"),
    "iteration": lambda node: list(node.orset("large")),
    "map": lambda node: node.map("map").value,
    "get": lambda node: node.get("counter"),
    "get_many": lambda node: node.get_many(["register", "none", "set", "map"]),
    "keys": lambda node: list(node.keys()),
    "items": lambda node: list(node.items("re")),
    "read_list": lambda node: node.read_list(["counter", "none"], type="pncounter"),
    "read_many": lambda node: list(node.read_many(["counter", "none"])),
    "ledger": lambda node: node.ledger("ledger").value,
    "counted_at": lambda node: node.ledger("ledger").counted_at,
    "scores": lambda node: node.sortedset("scores").value,
    "digest": lambda node: node.digest(),
    "discard": lambda node: node.orset("large").discard(700),
    "clear": lambda node: node.orset("large").clear(),
    "delete": lambda node: node.delete("counter"),
    "delete_prefix": lambda node: node.delete_prefix("s"),
    "add_many": lambda node: node.add_many(["set", "set"], [3, 30]),
    "set_many": lambda node: node.set_many(["register"], ["new"]),
    "update_many": lambda node: node.update_many({"map": {"name": "new"}}),
    "replace": lambda node: node.map("map").replace({"name": "new"}),
    "edit": edit,
    "expire": lambda node: node.expire("set", 600),
    "batch": in_batch,
}


@pytest.mark.parametrize("call", CALLS)
def test_the_first_call_after_a_snapshot(open_node: Callable[..., Node], call: str) -> None:
    source, copy = open_node("source"), open_node("copy", checkpoint_interval=600.0)
    publish(source._store, copy._store)
    with source.batch():
        source.lwwregister("register").set("old")
        source.pncounter("counter").increment(5)
        source.map("map").update({"name": "old", "size": 2})
        source.ledger("ledger").count(3, at=1_700_000_000)
        source.ledger("ledger").post("sale", -1)
        source.sortedset("scores").add("ada", 2)
        for number in range(1000):
            source.orset("set" if number < 10 else "large").add(number)
    clock = source._store.buckets.clock(BUCKET)
    part, _ = source._store.deltas.scan(BUCKET, b"", 2**30)
    stage(copy._store, part, clock)
    finish(copy._store, source._store, clock)
    assert bucket_of(copy._store).active.packed_rows == part.count
    assert CALLS[call](copy) == CALLS[call](source)
    assert list(copy.items()) == list(source.items())
    copy._store.checkpoint()
    assert bucket_of(copy._store).count() == bucket_of(source._store).count()
