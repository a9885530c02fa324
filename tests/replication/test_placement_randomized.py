"""Random changes of placement on real engines, with partitions, lost messages and crashes."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from crdtsync.errors import LastHolder, MembershipMisuse
from crdtsync.kernels import row_dead
from tests.lengths import long_share

from .placed import hold, leave, placed, restart, settle

pytestmark = pytest.mark.long

BUCKETS = ("a1", "a2", "b1", "c")
PATTERNS = ("*", "a*", "a1", "a2", "b*", "c")


def run(seed: int) -> None:
    """Check that nothing is lost, that nothing removed returns, and that no node needs a full resync."""
    rng = random.Random(seed)

    def some_patterns() -> list[str]:
        return rng.sample(PATTERNS, rng.randint(1, 2))

    settings = {"transfer_bytes_max": 1024, "part_bytes": 1024} if seed % 2 else {}
    cluster, nodes = placed(settings, **{f"n{number}": some_patterns() for number in range(4)})
    cluster.lose = lambda *_: rng.random() < 0.03
    expected: dict[str, set[str]] = {bucket: set() for bucket in BUCKETS}
    for step in range(120):
        node, other = rng.sample(nodes, 2)
        bucket, choice = rng.choice(BUCKETS), rng.random()
        writable = node.engine.writable and node.engine.access(bucket) == "held"
        with suppress(LastHolder, MembershipMisuse):
            if choice < 0.35 and writable:
                node.add("s", f"{step:0200}", bucket)
                expected[bucket].add(f"s/{step:0200}")
            elif 0.35 <= choice < 0.55 and writable and node.live(bucket):
                element = rng.choice(node.live(bucket))
                node.remove("s", element[2:], bucket)
                expected[bucket].discard(element)
            elif 0.55 <= choice < 0.75:
                hold(node, some_patterns())
            elif 0.75 <= choice < 0.83:
                cluster.cut(node.name, other.name)
            elif 0.83 <= choice < 0.92:
                cluster.heal()
            elif 0.92 <= choice < 0.98 and node.engine.state == "member":
                restart(node)
            elif choice >= 0.98 and sum(one.engine.state == "member" for one in nodes) > 2:
                leave(node)
        cluster.run(rng.choice((0.001, 0.01, 0.1, 1.0)))
        assert not any(one.engine.state == "starting_over" for one in nodes)
    cluster.heal()
    cluster.lose = lambda *_: False
    settle(cluster)
    members = [node for node in nodes if node.engine.state == "member"]
    for bucket, elements in expected.items():
        holders = [node for node in members if node.engine.access(bucket) == "held"]
        assert holders or not elements
        assert not any(node.rows(bucket) for node in members if node not in holders)
        assert all(set(node.live(bucket)) == elements for node in holders)
    cluster.until(lambda: not any(row_dead(image) for node in members for b in BUCKETS for _, image in node.rows(b)))


@pytest.mark.parametrize("seed", long_share(range(300)))
def test_random_changes_lose_nothing(seed):
    run(seed)
