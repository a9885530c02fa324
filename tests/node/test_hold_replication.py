"""`Node.hold_replication` keeps changes from coming and going."""

import crdtsync
from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.devtools.hub_sim.virtual import VirtualTime
from tests.system.integration.waiting import until


def test_nothing_comes_or_goes_until_the_outermost_hold_ends() -> None:
    time = VirtualTime()
    with SimulatedCluster(time, ["a", "b"], spokes=["b"]) as cluster:
        a, b = cluster.node("a"), cluster.node("b")
        with a.hold_replication():
            with a.hold_replication():
                a.pncounter("n").increment(1)
            b.pncounter("n").increment(2)
            time.sleep(0.5)
            assert (a.get("n"), b.get("n")) == (1, 2)
        time.run_until(lambda: a.get("n") == b.get("n"), 0.1)
        assert a.get("n") == b.get("n") == 3


def test_a_spoke_sees_the_writes_of_a_hold_together(tmp_path) -> None:
    with (
        crdtsync.open(tmp_path / "office", listen="127.0.0.1:0") as office,
        crdtsync.open(tmp_path / "branch", join=[office.address]) as branch,
    ):
        assert branch.address == office.members()[branch.name]["address"] == ""
        for _ in range(50):
            with office.hold_replication():
                office.pncounter("n").increment(1)
                office.sync()
                assert office.status()["reachable"] == [branch.name]
                assert (branch.get("n") or 0) % 2 == 0
                office.pncounter("n").increment(1)
        until(lambda: branch.get("n") == 100, 20)
