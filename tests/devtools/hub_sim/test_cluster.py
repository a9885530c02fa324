"""The simulator's nodes: real ones, without threads, on a virtual clock."""

import os
import subprocess
import sys
import threading
import time as real_time

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.nodes import open_node
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.errors import Closed, Unreachable
from crdtsync.hub.tasks.steps import Task


@pytest.fixture
def time(monkeypatch):
    """A test fails if its own thread sleeps or starts another."""
    tester = threading.get_ident()

    def forbid(owner, name):
        original = getattr(owner, name)

        def checked(*arguments):
            assert threading.get_ident() != tester, f"a simulated node called {name}"
            return original(*arguments)

        monkeypatch.setattr(owner, name, checked)

    forbid(threading.Thread, "start")
    forbid(real_time, "sleep")
    return VirtualTime(1)


@pytest.fixture
def cluster(time):
    with SimulatedCluster(time, ["a", "b", "c"]) as cluster:
        yield cluster


def settle(cluster):
    assert cluster.time.run_until(cluster.is_converged, 30, every=0.1)


def value(cluster, name, key="k"):
    return cluster.node(name).lwwregister(key).value


def test_a_key_expires_on_the_virtual_clock(time):
    with open_node(time) as node:
        node.lwwregister("k").set(1, ttl=100)
        node.sync()
        time.sleep(99)
        assert node.lwwregister("k").value == 1
        time.sleep(30)
        assert node.lwwregister("k").value is None
        assert node.local.store.stats()["rows"] == 0
        assert node.status()["up_seconds"] == pytest.approx(129, abs=0.1)
    time.run_until(lambda: not time.tasks, 1)
    assert not time.tasks


def test_an_idle_consumer_commits_on_the_virtual_clock(time):
    with open_node(time) as node, node.consumer("reader", "mine:", snapshot=False) as consumer:
        node.lwwregister("other").set(1)
        time.sleep(30)
        assert consumer.next(0) is None
        assert node.consumers()[0].committed_seconds_ago > 29
        time.sleep(31)
        assert consumer.next(0) is None
        assert node.consumers()[0].committed_seconds_ago < 1


def test_a_write_arrives_after_the_delay(time, cluster):
    time.sleep(5)
    cluster.delay = 0.5
    cluster.node("a").lwwregister("k").set(1)
    time.sleep(0.45)
    assert value(cluster, "b") is None
    time.sleep(0.1)
    assert value(cluster, "b") == value(cluster, "c") == 1


def test_a_clock_that_is_slightly_ahead_wins(time):
    with SimulatedCluster(time, ["a", "b"], skews={"a": 0.5}) as cluster:
        cluster.partition(["a"])
        cluster.node("a").lwwregister("k").set("earlier")
        time.sleep(0.1)
        cluster.node("b").lwwregister("k").set("later")
        cluster.heal()
        settle(cluster)
        assert value(cluster, "b") == "earlier"


def test_a_partition_holds_back_writes_and_calls_and_shows_as_absence(time, cluster):
    cluster.node("a").answer("echo", lambda caller, request: caller.encode() + request)
    assert cluster.node("b").call("a", "echo", b"!", timeout=1) == b"b!"
    cluster.partition(["a"], ["b", "c"])
    cluster.node("b").lwwregister("k").set(1)
    time.sleep(40)
    assert (value(cluster, "a"), value(cluster, "c")) == (None, 1)
    members = cluster.node("b").status()["members"]
    assert members["a"]["absent"] == pytest.approx(40, abs=3)
    assert (members["c"]["absent"] or 0) < 3
    with pytest.raises(Unreachable):
        cluster.node("b").call("a", "echo", b"", timeout=1)
    cluster.heal()
    settle(cluster)
    assert value(cluster, "a") == 1


def test_a_killed_node_keeps_its_writes_and_takes_no_more(time, cluster):
    node, refused = cluster.node("a"), []
    register = node.lwwregister("k")

    def job():
        try:
            yield 1000
        finally:
            refused.append("ran")
            register.set("from the dead")
            refused.clear()

    Task("job", job(), node.time_source).start(time)
    time.sleep(1)
    register.set("unsent")
    cluster.kill("a")
    assert refused == ["ran"]
    for call in (lambda: register.value, node.sync, node.status, lambda: node.get_many(["k"])):
        with pytest.raises(Closed):
            call()
    assert not [task for task in time.tasks if task.clock is node.time_source]
    time.sleep(10)
    assert value(cluster, "b") is None
    cluster.start("a")
    settle(cluster)
    assert value(cluster, "b") == "unsent"


def test_a_task_may_kill_its_own_node(time, cluster):
    steps = []

    def job():
        cluster.kill("a")
        yield 0
        steps.append("after its death")

    Task("job", job(), cluster.node("a").time_source).start(time)
    time.sleep(1)
    assert not cluster.is_up("a")
    assert not steps


def test_a_node_that_stops_pushes_its_last_write(time, cluster):
    time.sleep(5)
    cluster.node("a").lwwregister("k").set(1)
    cluster.stop("a")
    time.run_until(lambda: value(cluster, "b"), 1)
    assert value(cluster, "b") == 1
    assert cluster.start("a").lwwregister("k").value == 1


@pytest.mark.parametrize("name", ["a", "b"])
def test_a_restored_node_gets_the_later_writes_from_the_others(cluster, name):
    cluster.node(name).lwwregister("k").set("old")
    backup = cluster.backup(name)
    cluster.node(name).lwwregister("k").set("new")
    settle(cluster)
    cluster.restore(name, backup).lwwregister("after").set(1)
    settle(cluster)
    assert (value(cluster, name), value(cluster, "c", "after")) == ("new", 1)


@pytest.mark.parametrize("names", [["b"], ["a", "b", "c"]])
def test_a_cluster_that_is_restored_goes_back_to_its_backup(time, names):
    with SimulatedCluster(time, names) as cluster:
        cluster.node("b").lwwregister("k").set("old")
        backup = cluster.backup("b")
        cluster.node("b").lwwregister("k").set("new")
        settle(cluster)
        for name in names:
            cluster.kill(name)
        cluster.restore("b", backup)
        for name in names:
            if not cluster.is_up(name):
                cluster.start(name)
        settle(cluster)
        assert [value(cluster, name) for name in names] == ["old"] * len(names)


def history(seed):
    """The outcome of a run with every kind of fault, including its actor ids and timestamps."""
    time = VirtualTime(seed)
    with SimulatedCluster(time, ["a", "b", "c"]) as cluster:
        backup = cluster.backup("b")
        faults = [
            lambda: cluster.partition(["a"]),
            lambda: cluster.kill("c"),
            cluster.heal,
            lambda: cluster.start("c"),
            lambda: cluster.restore("b", backup),
        ]
        for number, fault in enumerate(faults):
            fault()
            for name in filter(cluster.is_up, cluster.names):
                cluster.node(name).lwwregister(f"k{number % 2}").set(name)
            time.sleep(5)
        settle(cluster)
        return repr((time.now, time.steps, cluster.node("a").digest(), cluster.node("a").token()))


def test_a_seed_replays_exactly_in_another_process():
    program = "import runpy, sys; print(runpy.run_path(sys.argv[1])['history'](7))"
    environment = os.environ | {"PYTHONHASHSEED": "12345"}
    other = subprocess.run(
        [sys.executable, "-c", program, __file__], env=environment, capture_output=True, text=True, check=True
    )
    assert other.stdout.strip() == history(7) != history(8)
