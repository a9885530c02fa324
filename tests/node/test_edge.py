"""Edge nodes as a program meets them: opening, working offline, changing buckets, leaving, and what they refuse."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync import Node, SyncProgress
from crdtsync.errors import (
    BucketLoading,
    BucketNotHeld,
    ClusterMismatch,
    ConfigError,
    JoinError,
    MembershipMisuse,
    Offline,
    WaitTimeout,
)
from crdtsync.testing import Cluster
from crdtsync.transport.memory import MemoryNetwork, MemoryTransport
from tests.system.integration.waiting import until

SERVER, NOBODY = "127.0.0.1:7400", "127.0.0.1:7401"  # addresses of the in-memory network
QUICK = {"heartbeat_interval": 0.1, "reconnect_max": 0.05, "collect_interval": 0.05}


class Site:
    """Nodes with directories, on an in-memory network."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.network = folder, MemoryNetwork()
        self.opened: list[Node] = []

    def open(self, name: str, **settings: Any) -> Node:
        transport = partial(MemoryTransport, network=self.network)
        self.opened.append(crdtsync.open(self.folder / name, transport=transport, name=name, **QUICK | settings))
        return self.opened[-1]

    def server(self, **settings: Any) -> Node:
        return self.open("server", listen=SERVER, **settings)

    def edge(self, name: str = "till", **settings: Any) -> Node:
        return self.open(name, **{"role": "edge", "join": SERVER} | settings)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    yield site
    for node in reversed(site.opened):
        node.close()


def test_the_first_open_returns_with_its_buckets(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    server = site.server()
    server.bucket("catalog").lwwregister("tea").set(3)
    server.bucket("payroll").lwwregister("ada").set(9)
    edge = site.edge(buckets=["catalog", "store-*"], listen="0.0.0.0:1")
    assert "listen and advertise are ignored" in caplog.text
    assert (edge.bucket("catalog").get("tea"), edge.bucket("store-1").get("x")) == (3, None)
    for call in (
        lambda: edge.bucket("payroll").get("ada"),
        lambda: edge.staleness("payroll"),
        edge.gcounter("n").increment,
    ):
        with pytest.raises(BucketNotHeld):
            call()

    assert (edge.address, edge.online, edge.state, edge.health().ready) == ("", True, "member", True)
    assert list(edge.members()) == list(server.members()) == ["server"]
    mine, theirs = (json.loads(json.dumps(node.status())) for node in (edge, server))
    assert (mine["role"], mine["edge"]["servers"], mine["edges"]) == ("edge", ["server"], None)
    assert (theirs["role"], theirs["edge"], list(theirs["edges"]["nodes"])) == ("member", None, ["till"])


def test_closing_warns_if_writes_in_memory_are_lost(caplog: pytest.LogCaptureFixture) -> None:
    with Cluster(1) as cluster:
        edge = cluster.add_edge()
        cluster.partition(edge)
        edge.gcounter("n").increment()
    assert "stops with changes that no server has confirmed (1); they are lost" in caplog.text


def test_it_works_offline_across_a_restart(site: Site) -> None:
    server = site.server()
    server.gcounter("sold").increment(10)
    edge = site.edge()
    server.close()
    until(lambda: not edge.online, what="the link is down")
    edge.gcounter("sold").increment()
    edge.close()

    edge = site.edge(join_timeout=3600.0)
    edge.gcounter("sold").increment()
    assert (edge.get("sold"), edge.pending(), edge.online, edge.health().ready) == (12, 2, False, True)
    before = edge.staleness()
    assert before is not None
    until(lambda: (edge.staleness() or 0) > before, what="the bucket grows stale")
    with pytest.raises(Offline, match=f"No server at {SERVER} could be reached"):
        edge.sync_now(0.05)

    server = site.server()
    server.gcounter("sold").increment(100)
    seen: list[SyncProgress] = []
    final = edge.sync_now(progress=seen.append)
    assert (edge.get("sold"), server.get("sold"), edge.pending()) == (112, 112, 0)
    assert (final, final.done, final.blocked) == (seen[-1], True, {})


def test_close_hands_the_last_writes_over(site: Site) -> None:
    server = site.server()
    for total in (7, 14):
        with site.edge(close_timeout=60.0) as edge:
            edge.gcounter("n").increment(7)
        assert server.get("n") == total
    assert server.status()["edges"]["leased"] == 1


def test_leave_hands_them_over_and_ends_the_lease(site: Site) -> None:
    server, edge = site.server(), site.edge()
    edge.gcounter("n").increment(7)
    edge.leave(60)
    assert (server.get("n"), edge.state) == (7, "left")
    until(lambda: server.status()["edges"]["leased"] == 0, what="the lease ends")
    with pytest.raises(MembershipMisuse):
        edge.gcounter("n").increment()


def test_a_first_start_needs_a_server(site: Site) -> None:
    for _ in range(2):
        with pytest.raises(JoinError, match="needs a server for its first start"):
            site.edge(join_timeout=0.05)
    site.server()
    assert site.edge().online


def test_another_cluster_refuses_it_at_once(site: Site) -> None:
    with site.server(), site.edge():
        pass
    site.open("other", listen=NOBODY).backup(site.folder / "founds-a-cluster")
    with pytest.raises(ClusterMismatch):
        site.edge(join=NOBODY).sync_now(3600)


def test_a_directory_keeps_its_role(site: Site) -> None:
    site.server()
    site.edge().close()
    with pytest.raises(ConfigError, match="belongs to the edge node 'till'"):
        site.open("till")
    with site.open("alone") as alone:
        alone.gcounter("n").increment()
    with pytest.raises(ConfigError, match="belongs to the member 'alone'"):
        site.edge("alone")
    assert (site.open("alone").get("n"), site.edge().sync_now().online) == (1, True)


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"role": "server"}, "role is 'server'"),
        ({"join": []}, "needs join"),
        ({"new_cluster": True}, "a setting of members"),
        ({"buckets": ["~crdtsync-access"]}, "reserved"),
        ({"buckets": ["a*b"]}, "the pattern 'a\\*b'"),
        ({"bucket_priorities": {"a": 10**9}}, "bucket_priorities"),
        ({"lease": -1}, "lease"),
        ({"role": "member", "edge_roles": {"Till": {}}}, "edge role 'Till'"),
        ({"role": "member", "edge_roles": {"till": {"write": ["{store}"]}}}, "placeholder"),
        ({"role": "member", "edge_roles": {"till": {"writes": []}}}, "writes"),
    ],
)
def test_invalid_settings_are_refused(site: Site, settings: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        site.edge(**settings)
    assert not (site.folder / "till").exists()


def test_buckets_change_while_it_runs() -> None:
    with Cluster(1) as cluster:
        server, edge = cluster[0], cluster.add_edge(buckets="a")
        server.bucket("b").gcounter("n").increment(2)
        cluster.partition(edge)
        until(lambda: not edge.online, what="the link is down")
        edge.bucket("a").gcounter("n").increment()
        with pytest.raises(WaitTimeout, match="continues when the node is online"):
            edge.set_buckets("b", timeout=0.05)
        with pytest.raises(BucketLoading):
            edge.bucket("b").get("n")

        cluster.heal()
        edge.set_buckets("b")
        assert (server.bucket("a").get("n"), edge.bucket("b").get("n"), edge.buckets()) == (1, 2, ["b"])
        with pytest.raises(BucketNotHeld):
            edge.bucket("a").get("n")


def test_edges_of_a_test_cluster_converge_on_their_own_buckets() -> None:
    with Cluster(2) as cluster:
        one, two = cluster.add_edge(buckets=["shared", "one"]), cluster.add_edge(buckets=["shared"])
        cluster.partition(one)
        for node in (one, two, cluster[1]):
            node.bucket("shared").gcounter("n").increment()
        one.bucket("one").gcounter("n").increment()
        with pytest.raises(AssertionError, match="partitioned into edge2 "):
            cluster.wait_converged(0.05)
        cluster.heal()
        cluster.wait_converged(60)
        assert [node.bucket("shared").get("n") for node in cluster] == [3] * 4
        assert cluster[1].bucket("one").get("n") == 1


def test_it_reads_bounded_counters_but_holds_no_rights(site: Site) -> None:
    server = site.server()
    server.boundedcounter("stock").increment(10)
    stock = site.edge().boundedcounter("stock")
    for change in (stock.increment, stock.decrement, lambda: stock.reserve(1, ttl=60)):
        with pytest.raises(MembershipMisuse, match="holds no rights"):
            change()
    assert (stock.value, stock.rights) == (10, {"server": 10})


def test_it_hides_an_expired_key_but_lets_a_renewal_win() -> None:
    with Cluster(1) as cluster:
        server, edge = cluster[0], cluster.add_edge()
        server.lwwregister("offer").set("half price", ttl=3600)
        edge.sync_now()
        cluster.partition(edge)
        server.expire("offer", None)
        clock = edge.local.store.core.hybrid
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(edge.local.store.core, "hybrid", Later(clock))
            assert (edge.get("offer"), edge.pending()) == (None, 0)
        assert not edge._maintenance._jobs
        cluster.heal()
        edge.sync_now()
        assert (edge.get("offer"), edge.ttl("offer")) == ("half price", None)


class Later:
    """A store's clock, two hours ahead."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock

    def now_us(self) -> int:
        return int(self._clock.now_us()) + 7200 * 10**6

    def __getattr__(self, name: str) -> Any:
        return getattr(self._clock, name)


def test_a_consumer_on_it_resumes_on_a_server(site: Site) -> None:
    server = site.server()
    server.lwwregister("a").set(1)
    edge = site.edge()
    with edge.consumer("printer") as consumer:
        batch = consumer.next(60)
        assert batch is not None
        assert [change.key for change in batch] == ["a"]
        consumer.commit(batch)
    edge.sync_now()
    assert [each.name for each in server.consumers()] == ["printer"]


def test_its_backup_carries_unsent_writes_to_a_server(site: Site) -> None:
    server, edge = site.server(), site.edge()
    server.close()
    edge.gcounter("n").increment(4)
    edge.backup(site.folder / "till.backup")
    with pytest.raises(MembershipMisuse, match="cannot merge"):
        edge.restore(site.folder / "till.backup")
    edge.close()

    server = site.server()
    server.restore(site.folder / "till.backup")
    assert server.get("n") == 4
    edge = site.edge()
    edge.sync_now()
    assert (server.get("n"), edge.get("n"), edge.pending()) == (4, 4, 0)


def test_asyncio_over_grpc(caplog: pytest.LogCaptureFixture) -> None:
    async def main(server: Node) -> None:
        async with crdtsync.aio.open(None, role="edge", join=server.address, buckets="a") as edge:
            await edge.aio.set_buckets(["a", "b"])
            edge.bucket("b").gcounter("n").increment()
            await edge.aio.sync_now()
            assert server.bucket("b").get("n") == 1
            await edge.aio.leave(60)

    with crdtsync.open(None, listen="127.0.0.1:0") as server:
        asyncio.run(main(server))
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]
