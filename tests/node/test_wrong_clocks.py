"""A node whose clock is wrong keeps the cluster's time, and misleads no other node."""

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.machine import SimulatedDisk
from crdtsync.devtools.hub_sim.nodes import open_node
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from crdtsync.transport.memory import MemoryTransport

HOUR, YEAR = 3600, 365 * 86_400
ERRORS = [HOUR, -HOUR, 20, -20, -50 * YEAR]


@pytest.fixture
def time():
    return VirtualTime(1)


def errors(time, *nodes):
    """Return by how many seconds each node's time is wrong."""
    return [round(node.local.store.hybrid.now_us() / 1e6 - time.clock().time()) for node in nodes]


def settle(cluster):
    cluster.heal()
    assert cluster.time.run_until(cluster.is_converged, 60, every=0.1)


def open_till(cluster, disk, skew):
    def transport(config):
        return MemoryTransport(config, cluster._network)

    return open_node(cluster.time, "till", skew=skew, disk=disk, transport=transport, role="edge", join=["127.0.0.1:1"])


@pytest.mark.parametrize("error", ERRORS)
def test_a_joiner_expires_and_orders_by_the_time_of_the_cluster(time, error):
    with SimulatedCluster(time, ["a", "b"], skews={"b": error}) as cluster:
        a, b = map(cluster.node, "ab")
        a.orset("cart").add("tea")
        a.expire("cart", 10)
        settle(cluster)
        cluster.partition(["a"])
        b.orset("cart").add("salt")
        for first, second in (a, b), (b, a):
            for node, write in (first, lambda it: it.post("before", -1)), (second, lambda it: it.count(10)):
                write(node.ledger(first.name))
                node.lwwregister(f"price {first.name}").set(node.name)
                time.sleep(0.1)
            first.ledger(first.name).post("after", -2)
        assert b.get("cart") == {"tea", "salt"}
        settle(cluster)
        assert [a.get(key) for key in ("a", "b", "price a", "price b")] == [8, 8, "b", "a"]
        assert a.status()["peers"]["b"]["skew"] == pytest.approx(error, abs=1)


@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("wrong", "ab")
@pytest.mark.parametrize("how", ["jump", "restart"])
def test_of_two_members_the_one_whose_clock_has_changed_gives_way(time, error, wrong, how):
    with SimulatedCluster(time, ["a", "b"]) as cluster:
        time.sleep(10)
        cluster._skews[wrong] = cluster.node(wrong).time_source.skew = error
        if how == "restart":
            cluster.kill(wrong)
            assert errors(time, cluster.start(wrong)) == [0]
        for restarted in "", "a", "b":
            if restarted:
                cluster.kill(restarted)
                cluster.start(restarted)
            time.sleep(20)
            assert errors(time, *map(cluster.node, "ab")) == [0, 0]


@pytest.mark.parametrize("error", [HOUR, -YEAR])
@pytest.mark.parametrize("standing", [-2 * HOUR, 2 * HOUR])
def test_a_corrected_member_does_not_follow_a_clock_that_jumps(time, error, standing):
    with SimulatedCluster(time, ["a", "b"], skews={"b": standing}) as cluster:
        time.sleep(10)
        cluster.node("a").time_source.skew = error
        time.sleep(20)
        assert errors(time, *map(cluster.node, "ab")) == [0, 0]


@pytest.mark.parametrize("rest", [0, 5, -5])
def test_a_founders_wrong_time_ends_when_its_clock_is_set_about_right(time, rest):
    with SimulatedCluster(time, ["a", "b"], skews={"a": HOUR}) as cluster:
        time.sleep(10)
        cluster.node("a").time_source.skew = rest
        time.sleep(20)
        assert errors(time, *map(cluster.node, "ab")) in ([0, 0], [rest, rest])


@pytest.mark.parametrize("error", [HOUR, -YEAR])
def test_after_a_power_cut_a_wrong_clock_does_not_win_by_starting_first(time, error):
    with SimulatedCluster(time, ["a", "b"]) as cluster:
        cluster.kill("a"), cluster.kill("b")
        cluster._skews["a"] = error
        for name in "ab":
            cluster.start(name)
            time.sleep(30)
        assert errors(time, *map(cluster.node, "ab")) == [0, 0]


@pytest.mark.parametrize("spokes", ["", "bc"])
def test_a_majority_corrects_the_founder(time, spokes):
    with SimulatedCluster(time, ["a", "b", "c"], skews={"a": HOUR}, spokes=spokes) as cluster:
        time.sleep(100)
        assert errors(time, *map(cluster.node, "abc")) == [0, 0, 0]


def test_the_last_member_drops_the_wrong_time_of_a_founder_that_has_left(time):
    with SimulatedCluster(time, ["a", "b"], skews={"a": HOUR}) as cluster:
        b = cluster.node("b")
        assert errors(time, b) == [HOUR]
        cluster.stop("a")
        b.evict("a", force=True)
        time.sleep(10)
        assert errors(time, b) == [0]


def test_a_clock_that_is_set_right_needs_no_correction_even_while_cut_off(time):
    with SimulatedCluster(time, ["a", "b"], skews={"b": -YEAR}) as cluster:
        cluster.partition(["a"])
        cluster.node("b").time_source.skew = 0
        assert errors(time, cluster.node("b")) == [0]


def test_delayed_heartbeats_and_clocks_that_move_together_correct_nothing(time, caplog, monkeypatch):
    monkeypatch.setattr("crdtsync.replication.context.SUSPECT_PHI", 1e9)
    with SimulatedCluster(time, ["a", "b"]) as cluster:
        for cluster.delay, skew in (4, 0), (0.5, HOUR), (0.5, -YEAR), (0.001, 0):
            for name in "ab":
                cluster.node(name).time_source.skew = skew
            time.sleep(30)
    assert "corrects its clock" not in caplog.text


@pytest.mark.parametrize("error", [YEAR, -HOUR])
def test_a_device_keeps_its_servers_time_offline_and_after_a_restart(time, error):
    with SimulatedCluster(time, ["a", "b"], skews={"b": 30}) as cluster:
        disk = SimulatedDisk()
        with open_till(cluster, disk, error) as till:
            assert errors(time, till, *map(cluster.node, "ab")) == [0, 0, 0]
        cluster.kill("a"), cluster.kill("b")
        for skew in error, 0:  # the second time, somebody has set its clock
            time.sleep(60)
            with open_till(cluster, disk, skew) as till:
                assert errors(time, till) == [0]
