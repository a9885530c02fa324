"""Comparing replicas: whether they have converged, and if not, how they differ."""

from __future__ import annotations

import reprlib
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from crdtsync import Node

KEYS_SHOWN = 5  # differing keys listed per bucket


def converged(nodes: Sequence[Node]) -> bool:
    """Whether the nodes that hold a bucket have equal contents and have seen the same writes, for every bucket."""
    for bucket in {name for node in nodes for name in _buckets(node)}:
        states = [_state(node, bucket) for node in nodes if node.local.holdings.access(bucket) != "absent"]
        if any(state is None or state != states[0] for state in states):
            return False
    return True


def differences(nodes: Sequence[Node]) -> Iterator[str]:
    """Lines for a failure message: the nodes that are behind, and the first keys whose values differ."""
    for bucket in sorted({name for node in nodes for name in _buckets(node)}):
        holders = [node for node in nodes if node.local.holdings.readable(bucket)]
        lines = [f"{node.name} is loading it" for node in nodes if node.local.holdings.access(bucket) == "loading"]
        lines += [*_lag(holders, bucket), *_differing_keys(holders, bucket)]
        if lines:
            yield f"In bucket {bucket!r}:"
            yield from (f"  {line}" for line in lines)
    yield "Digests: " + ", ".join(f"{node.name} {node.digest()[:8]} ({node.state})" for node in nodes)


def _buckets(node: Node) -> list[str]:
    """Unlike `Node.buckets`, this includes those of access control."""
    return node.local.store.buckets.names()


def _state(node: Node, bucket: str) -> tuple[dict[int, int], int] | None:
    """Return a bucket's version vector and digest, or None while it is loading."""
    node.local.check()
    store = node.local.store
    with store.lock:
        if not node.local.holdings.readable(bucket):
            return None
        rows = store.buckets.get(bucket)
        return store.buckets.clock(bucket), 0 if rows is None else rows.digest()


def _lag(nodes: Sequence[Node], bucket: str) -> Iterator[str]:
    clocks = [node.bucket(bucket).clock() for node in nodes]
    actors = {actor for clock in clocks for actor in clock}
    total = sum(max(clock.get(actor, 0) for clock in clocks) for actor in actors)
    for node, clock in zip(nodes, clocks, strict=True):
        if missing := total - sum(clock.values()):
            yield f"{node.name} is missing {missing:,} of {total:,} updates"


def _differing_keys(nodes: Sequence[Node], bucket: str) -> Iterator[str]:
    contents = [{(item.key, item.type): item.value for item in node.bucket(bucket).items()} for node in nodes]
    absent: Any = object()
    differing = [
        name
        for name in sorted({name for content in contents for name in content})
        if any(content.get(name, absent) != contents[0].get(name, absent) for content in contents)
    ]
    for name in differing[:KEYS_SHOWN]:
        shown = [reprlib.repr(content[name]) if name in content else "nothing" for content in contents]
        values = ", ".join(f"{node.name} has {text}" for node, text in zip(nodes, shown, strict=True))
        yield f"{name[0]!r} ({name[1]}): {values}"
    if len(differing) > KEYS_SHOWN:
        yield f"and {len(differing) - KEYS_SHOWN:,} more"
