"""Nodes and clusters in an application's test that freezes the time."""

import datetime
import subprocess
import sys
import time

import freezegun
import pytest

import crdtsync
from crdtsync.errors import WaitTimeout
from crdtsync.testing import Cluster

IMPORTS_IN_THE_FREEZE = """
import datetime, freezegun
with freezegun.freeze_time("2026-03-01"):
    from crdtsync.testing import Cluster
    with Cluster(2, join_timeout=20) as cluster:
        cluster[0].map("p:1").update({"at": datetime.datetime.now()})
        cluster.wait_converged(20)
        assert cluster[1].sql("select at from p") == [{"at": datetime.datetime(2026, 3, 1)}]
    assert datetime.date.today() == datetime.date(2026, 3, 1)
with Cluster(1) as cluster:
    record = {"at": datetime.datetime(2030, 1, 2, 3), "day": datetime.date(2030, 1, 2)}
    cluster[0].map("p:1").update(record)
    assert cluster[0].sql("select at, day from p") == [record]
"""


def test_replication_and_timeouts_run_on_while_expiry_follows_the_clock():
    with Cluster(2) as cluster:  # opened before the freeze
        a, b = cluster
        with freezegun.freeze_time("2020-03-01") as clock:
            edge = cluster.add_edge()
            cluster.partition(b)
            a.lwwregister("session").set("ada", ttl=0.01)
            with pytest.raises(WaitTimeout):
                b.wait_for(a.token(), timeout=0.05)
            with pytest.raises(AssertionError, match="did not converge"):
                cluster.wait_converged(0.05)
            cluster.heal()
            cluster.wait_converged(30)
            time.sleep(0.1)  # the reaper has looked at the deadline
            assert [node.ttl("session") for node in cluster] == [0.01] * 3
            watcher = edge.watch()
            assert watcher.next(0.01) is None
            clock.tick(1)
            assert not any("session" in node for node in cluster)
            assert watcher.next(30).key == "session"
        b.gcounter("after").increment()
        cluster.wait_converged(30)


@pytest.mark.long
def test_an_import_during_the_freeze_leaves_nothing_behind():
    done = subprocess.run([sys.executable, "-W", "error", "-c", IMPORTS_IN_THE_FREEZE], capture_output=True, timeout=60)
    assert (done.returncode, done.stderr.decode()) == (0, "")


def test_nodes_with_a_directory_and_a_port_store_the_frozen_time(tmp_path):
    with freezegun.freeze_time("2020-03-01"), crdtsync.open(tmp_path, listen="127.0.0.1:0") as server:
        record = {"at": datetime.datetime.now(datetime.UTC), "day": datetime.date.today()}
        with crdtsync.open(None, role="edge", join=server.address) as edge:
            edge.map("p:1").update(record)
        assert server.get("p:1") == record
        with server.live("select at, day from p") as live:
            assert live.next(30) == [record]
            assert live.next(0.05) is None
