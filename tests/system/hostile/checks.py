"""Assertions that bad input is counted and leaves the node unchanged and working."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from crdtsync import Node
from tests.system.integration.waiting import until

DEADLINE = 20.0  # s


def counters(node: Node) -> dict[str, int]:
    return node.status()["counters"]


def state(node: Node) -> dict[str, Any]:
    """Return all the state that rejected input must not change."""
    store, status = node.local.store, node.status()
    with store.lock:
        buckets = {name: store.buckets.get(name) for name in sorted(store.core.named)}
        return {
            "digest": store.buckets.digest(),
            "clocks": {name: store.buckets.clock(name) for name in buckets},
            "floors": {name: (store.buckets.floor(name), store.buckets.stamp_floor(name)) for name in buckets},
            "rows": {name: bucket.scan(b"", b"", 10**6) for name, bucket in buckets.items() if bucket},
            "members": store.identity.members(),
            "actors": len(store.core.actors.ids),
            "start": store.identity.start,
            "state": status["state"],
        }


def assert_working(node: Node) -> None:
    """Assert that the node can write and read, and has counted no internal error."""
    before = node.pncounter("still works").value
    node.pncounter("still works").increment()
    assert node.pncounter("still works").value == before + 1
    assert not any(name in counters(node) for name in ("internal_error", "invariant_violated", "listener_failed"))


@contextmanager
def assert_rejected(node: Node, counter: str) -> Iterator[None]:
    """Assert that the block's input is rejected: `counter` rises, the state is unchanged and the node still works."""
    before, counted = state(node), counters(node).get(counter, 0)
    yield
    until(lambda: counters(node).get(counter, 0) > counted, DEADLINE)
    after = state(node)
    for what in before:
        assert after[what] == before[what], what
    assert_working(node)
