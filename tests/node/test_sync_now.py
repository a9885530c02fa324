"""`sync_now`, `online`, `pending` and `staleness` on members."""

from __future__ import annotations

import asyncio

import pytest

from crdtsync import Node, SyncProgress
from crdtsync.errors import Closed, ConfigError, InvalidKey, InvalidValue, MembershipMisuse, Offline
from crdtsync.testing import Cluster
from tests.system.integration.waiting import until


def test_a_node_alone_is_in_step(node: Node) -> None:
    node.gcounter("n").increment()
    assert (node.online, node.pending(), node.staleness()) == (True, 0, 0.0)
    assert node.sync_now() == SyncProgress(True, True, 0, (), {}, 0, 0)


def test_a_partitioned_member_reports_it_and_catches_up() -> None:
    with Cluster(2) as cluster:
        a, b = cluster
        a.gcounter("n").increment()
        a.sync_now()
        before = a.staleness()
        cluster.partition(a)
        until(lambda: not a.online, what="the link is down")
        for _ in range(3):
            a.gcounter("n").increment()
        b.bucket("other").gcounter("m").increment(5)
        assert (a.pending(), a.pending("default"), a.pending("other")) == (3, 3, 0)
        assert before is not None
        until(lambda: (a.staleness() or 0) > before + 0.01, what="the bucket grows stale")
        with pytest.raises(Offline, match=r"No other member could be reached within 0\.05 s"):
            a.sync_now(0.05)

        cluster.heal()
        seen: list[SyncProgress] = []
        final = a.sync_now(progress=seen.append)
        assert (b.gcounter("n").value, a.bucket("other").gcounter("m").value) == (4, 5)
        assert (final, final.done, final.pending, a.online) == (seen[-1], True, 0, True)
        assert not any(each.done for each in seen[:-1])


def test_the_async_variant_reports_progress_on_the_loop() -> None:
    async def main(node: Node) -> None:
        loops: list[asyncio.AbstractEventLoop] = []
        assert (await node.aio.sync_now(progress=lambda _: loops.append(asyncio.get_running_loop()))).done
        assert set(loops) == {asyncio.get_running_loop()}

    with Cluster(2) as cluster:
        asyncio.run(main(cluster[0]))


def test_a_member_that_has_left_cannot_exchange() -> None:
    with Cluster(2) as cluster:
        cluster[1].leave()
        with pytest.raises(MembershipMisuse, match="its state is left"):
            cluster[1].sync_now()


def test_bad_arguments_are_refused(node: Node) -> None:
    for timeout in (-1, float("nan"), "5"):
        with pytest.raises(InvalidValue, match="timeout"):
            node.sync_now(timeout)  # type: ignore[arg-type]
    for call in (node.pending, node.staleness):
        with pytest.raises(InvalidKey):
            call("")
    for patterns in (["a*b"], [""], [1], None):
        with pytest.raises(ConfigError, match="buckets"):
            node.set_buckets(patterns)  # type: ignore[arg-type]
    node.close()
    with pytest.raises(Closed):
        node.sync_now()
