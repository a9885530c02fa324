"""The test cluster, through the fixtures that users get."""

from __future__ import annotations

import logging
import random
import threading
from collections.abc import Callable
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import ConfigError, Misuse
from crdtsync.testing import Cluster
from tests.lengths import first_few

Factory = Callable[..., Cluster]


@pytest.mark.parametrize("size", first_few([1, 2, 10], 2))
def test_a_cluster_is_a_sequence_of_members(crdtsync_cluster: Factory, size: int) -> None:
    cluster = crdtsync_cluster(size, cluster={"depth_max": 4}, pull_interval=0.2)
    assert [node.name for node in cluster] == [f"node{index}" for index in range(len(cluster))]
    assert cluster[-1] is cluster[size - 1] and cluster[:1] == [cluster[0]]
    for node in cluster:
        assert (node.config.cluster.depth_max, node.config.pull_interval) == (4, 0.2)
        node.bucket("other").gcounter("n").increment()
    cluster.wait_converged(60)  # ten nodes in one process are slow on a busy machine
    assert [node.bucket("other").gcounter("n").value for node in cluster] == [size] * size


@pytest.mark.long
def test_each_partition_replaces_the_last(crdtsync_cluster: Factory, caplog: pytest.LogCaptureFixture) -> None:
    rng, cluster = random.Random(1), crdtsync_cluster(4)
    for step in range(8):
        order = rng.sample(range(4), 4)
        groups = rng.choice([[order[:1], order[1:]], [order[:2], order[2:]], [order[:1], order[1:2], order[2:]]])
        cluster.partition(*groups[:-1])
        for index, node in enumerate(cluster):
            node.gset(f"step{step}").add(index)
        for group in groups:
            cluster.wait_converged(nodes=group)
        for group in groups:
            assert all(cluster[index].gset(f"step{step}").value == set(group) for index in group)
    cluster.heal()
    cluster.wait_converged()
    assert all(item.value == {0, 1, 2, 3} for node in cluster for item in node.items())
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


def test_equal_values_are_not_yet_convergence(crdtsync_cluster: Factory) -> None:
    cluster = crdtsync_cluster(2)
    cluster.partition(cluster[1])
    cluster[0].orset("s").add(1)
    cluster[0].orset("s").remove(1)
    with pytest.raises(AssertionError, match="node1 is missing 2 of 2 updates"):
        cluster.wait_converged(timeout=0)


def test_the_failure_message_is_bounded(crdtsync_cluster: Factory) -> None:
    cluster = crdtsync_cluster(2)
    cluster.partition(0)
    for number in range(100):
        cluster[0].lwwregister(f"k{number:02}").set("x" * 10_000)
    with pytest.raises(AssertionError, match=r"(?s)'k04' \(lwwregister\).*and 95 more") as failure:
        cluster.wait_converged(timeout=0)
    assert len(str(failure.value)) < 1000


def test_closed_nodes_are_not_waited_for(crdtsync_cluster: Factory) -> None:
    cluster = a, b, c = crdtsync_cluster(3)
    a.close()
    b.flag("f").enable()
    cluster.wait_converged()
    assert c.flag("f").value


def test_clusters_are_independent(crdtsync_cluster: Factory, crdtsync_node: crdtsync.Node) -> None:
    one, other = crdtsync_cluster(2), crdtsync_cluster(2)
    other.partition(0)
    one[0].flag("f").enable()
    one.wait_converged()
    assert [list(node.keys()) for node in (*one, *other, crdtsync_node)] == [["f"], ["f"], [], [], []]
    with pytest.raises(Misuse, match="not a node of this cluster"):
        one.partition(other[0])


@pytest.mark.long
def test_bad_partitions_change_nothing(crdtsync_cluster: Factory) -> None:
    cluster = crdtsync_cluster(3)
    cluster.partition(2)
    cases: list[tuple[tuple[Any, ...], str]] = [
        ((), "two groups"), (([0, 1, 2],), "two groups"), ((0, [0, 1]), "node0 more than once"),
        ((3,), "index from 0 to 2"), (("node0",), "'node0' is not a node"), ((None,), "None is not a node"),
    ]  # fmt: skip
    for groups, message in cases:
        with pytest.raises(Misuse, match=message):
            cluster.partition(*groups)
    assert "partitioned into node2 | node0, node1" in repr(cluster)


@pytest.mark.parametrize(
    ("size", "settings", "message"),
    [(0, {}, "at least 1"), ("3", {}, "integer"), (2, {"name": "x"}, "sets name"), (2, {"leese": 1}, "lease")],
)
def test_bad_arguments(size: Any, settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        Cluster(size, **settings)


def test_a_cluster_that_cannot_form_leaves_no_threads() -> None:
    before = set(threading.enumerate())
    with pytest.raises(crdtsync.errors.JoinError):
        Cluster(3, members_max=2, join_timeout=0.3)
    assert not set(threading.enumerate()) - before
