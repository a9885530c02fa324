"""Helpers to open, populate and compare nodes in the backup tests."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import crdtsync
from crdtsync import Node

SECONDS = 60.0


def opened(path: Path | None, **settings: Any) -> Node:
    """Open a node that garbage-collects tombstones almost immediately."""
    return crdtsync.open(path, **{"collect_interval": 0.02, "map_bytes": 1 << 26, "part_bytes": 2_000, **settings})


def fill(node: Node, times: int = 30) -> None:
    """Write objects of every type, including nested and large ones, to several buckets."""
    for bucket in (node, node.bucket("second"), node.bucket("ü")):
        bucket.gcounter("hits").increment(3)
        bucket.pncounter("stock").decrement(4)
        bucket.gset("seen").update(range(times))
        bucket.orset("tags").update([f"tag-{number}" for number in range(times)])
        bucket.orset("tags").discard("tag-1")
        bucket.lwwregister("price").set({"amount": 1.5, "parts": [1, None, "x"]})
        bucket.mvregister("draft").set(b"\0\xff")
        bucket.flag("on").enable()
        inner = bucket.map("product").map("inner")
        inner.lwwregister("name").set("Widget")
        inner.pncounter("views").increment(9)
        bucket.orset("long").update(["y" * 600 + str(number) for number in range(3)])
        bucket.lwwregister("k" * 255).set("v" * 3_000)


def contents(node: Node) -> dict[str, Any]:
    """Return all of a node's visible contents."""
    return {
        name: [(item.key, item.type, stable_repr(item.value)) for item in node.bucket(name).items()]
        for name in node.buckets()
    }


def stable_repr(value: Any) -> str:
    """Return a `repr` that is the same in every process, by sorting sets and dicts."""
    if isinstance(value, set):
        return "{" + ", ".join(sorted(map(stable_repr, value))) + "}"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{stable_repr(key)}: {stable_repr(item)}" for key, item in sorted(value.items())) + "}"
    return repr(value)


def tombstones_collected(node: Node) -> Callable[[], bool]:
    """Return a predicate that is true once all of the node's tombstones have been collected."""

    def is_collected() -> bool:
        node._store.checkpoint()  # tombstones are counted in the table
        return bool(node.status()["storage"]["dead_rows"] == 0)

    return is_collected
