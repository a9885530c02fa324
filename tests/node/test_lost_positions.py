"""A reader must start again if its node does not reach its position, which may be in a lost history."""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.errors import TokenTooOld
from crdtsync.handles.feed import ConsumerOptions
from crdtsync.kernels import row_dead
from crdtsync.node import positions
from crdtsync.node.consumers import FeedReader
from crdtsync.rows.packed import GcResult
from crdtsync.storage.feed import private_runs
from crdtsync.storage.gc import GarbageCollector
from crdtsync.testing.cluster import DEFAULTS
from tests.system.integration.waiting import until
from tests.web.light.device import Device
from tests.web.light.servers import PATIENCE, Servers, rows
from tests.web.serving import error_of, served


def save(servers: Servers, index: int = 0) -> None:
    servers.stop(index)
    servers.save(index)
    servers.start(index)
    servers.heal()


def roll_back(servers: Servers, index: int = 0) -> Node:
    servers.stop(index)
    servers.roll_back(index)
    servers.start(index)
    return servers.nodes[index]


def test_a_rolled_back_server_refuses_a_token_from_the_lost_history(tmp_path: Path) -> None:
    with Servers(tmp_path, 1) as servers:
        earlier = servers.nodes[0].token()
        save(servers)
        servers.nodes[0].lwwregister("lost").set(1)
        token = servers.nodes[0].token()
        node = roll_back(servers)
        node.lwwregister("new").set(2)
        for bucket in ("default", None):
            with pytest.raises(TokenTooOld, match="lost"):
                node.watch(after=token, bucket=bucket)
        assert error_of(servers.apis[0].get("changes", params={"after": token, "follow": False}))[:2] == (
            410,
            "TokenTooOld",
        )
        with node.watch(after=earlier) as watcher, node.watch(after=token, bucket="other"):
            assert next(watcher).key == "new"


@pytest.mark.parametrize("writes", [0, 1, 3])
@pytest.mark.parametrize("copied_open", [False, True])
def test_a_store_without_a_cluster_refuses_a_token_from_the_lost_history(
    tmp_path: Path, copied_open: bool, writes: int
) -> None:
    with crdtsync.open(tmp_path / "node", name="solo") as node:
        node.lwwregister("kept").set(1)
        earlier = node.token()
    with crdtsync.open(tmp_path / "node") as node:
        if copied_open:
            node.token()
            node.local.store.checkpoint()
            shutil.copytree(tmp_path / "node", tmp_path / "copy")
            node.lwwregister("lost").set(1)
            token = node.token()
    if not copied_open:
        shutil.copytree(tmp_path / "node", tmp_path / "copy")
        with crdtsync.open(tmp_path / "node") as node, node.watch() as watcher:
            node.lwwregister("lost").set(1)
            token = next(watcher).token
    with crdtsync.open(tmp_path / "copy") as node:
        for number in range(writes):
            node.lwwregister(f"new{number}").set(1)
    with crdtsync.open(tmp_path / "copy") as node:
        with pytest.raises(TokenTooOld):
            node.watch(after=token)
        with node.watch(after=earlier) as watcher:
            assert [next(watcher).key for _ in range(writes)] == [f"new{number}" for number in range(writes)]


def test_a_store_without_a_cluster_accepts_the_tokens_of_all_its_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(private_runs, "RUNS_KEPT", 3)
    tokens = []
    for number in range(5):
        with crdtsync.open(tmp_path) as node:
            node.bucket(f"bucket{number}").lwwregister("key").set(1)
            tokens.append(node.token())
    with crdtsync.open(tmp_path) as node:
        for number, token in enumerate(tokens[:-1], 1):
            with node.watch(after=token, bucket=None) as watcher:
                assert next(watcher).bucket == f"bucket{number}"


def test_a_node_that_is_behind_refuses_a_position_unless_it_catches_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = ConsumerOptions("default", "index", "", False, True, False, 100)
    with Servers(tmp_path, 2) as servers, ThreadPoolExecutor(1) as pool:
        behind, ahead = servers.nodes[0], servers.nodes[1]
        servers.isolate(1)
        reader = FeedReader(ahead.local, ahead.notifier, options)
        ahead.lwwregister("far").set(1)
        assert [change.key for change in reader.read() or ()] == ["far"]
        monkeypatch.setattr(positions, "AHEAD_WAIT", 0.01)
        with pytest.raises(TokenTooOld, match="this node lacks"):
            behind.watch(after=ahead.token())
        batch = FeedReader(behind.local, behind.notifier, options, reader.position).read()
        assert batch is not None and batch.snapshot_start
        monkeypatch.setattr(positions, "AHEAD_WAIT", PATIENCE)
        starting = pool.submit(behind.watch, after=ahead.token())
        servers.heal()
        with starting.result() as watcher:
            ahead.lwwregister("next").set(1)
            assert next(watcher).key == "next"


def test_a_consumer_that_brings_a_lost_position_gets_a_snapshot(tmp_path: Path) -> None:
    """A client's consumer sends its position with each request."""
    options = ConsumerOptions("default", "index", "", False, True, False, 100)
    with Servers(tmp_path, 1) as servers:
        servers.nodes[0].lwwregister("kept").set(1)
        save(servers)
        node = servers.nodes[0]
        reader = FeedReader(node.local, node.notifier, options)
        node.lwwregister("lost").set(1)
        assert [change.key for change in reader.read() or ()] == ["lost"]
        node = roll_back(servers)
        batch = FeedReader(node.local, node.notifier, options, reader.position).read()
        assert batch is not None and batch.snapshot_start
        assert [change.key for change in batch] == ["kept"]


@pytest.mark.long
def test_a_hand_back_ends_the_positions_that_it_cannot_correct(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The record is created and deleted in the lost history, so the till hands back nothing that names it."""

    def open_server(listen: str) -> Node:
        return crdtsync.open(tmp_path / "server", name="hq", listen=listen, **DEFAULTS)

    def has_tombstones(node: Node) -> bool:
        return any(row_dead(image) for _, image in rows(node, b""))

    browser = Device()
    with open_server("127.0.0.1:0") as server:
        address = server.address
        till = crdtsync.open(tmp_path / "till", name="till", role="edge", join=[address], lease=600, **DEFAULTS)
        till.lwwregister("kept").set(1)
        till.sync_now(timeout=PATIENCE)
    with till:
        shutil.copytree(tmp_path / "server", tmp_path / "saved")
        with open_server(address) as server, served(server) as api:
            till.lwwregister("gone").set(1)
            till.sync_now(timeout=PATIENCE)
            token = server.token()
            browser.refresh(api)
            till.delete("gone")
            till.sync_now(timeout=PATIENCE)
            until(lambda: not has_tombstones(server) and not has_tombstones(till), PATIENCE)
            complete = server.token()
    shutil.rmtree(tmp_path / "server")
    (tmp_path / "saved").rename(tmp_path / "server")

    def assert_refused(server: Node) -> None:
        with pytest.raises(TokenTooOld):
            server.watch(after=token)
        server.watch(after=complete).close()

    monkeypatch.setattr(GarbageCollector, "collect", lambda *_: GcResult())
    with open_server(address) as server, served(server) as api:
        with pytest.raises(TokenTooOld):  # although the till may yet bring the writes
            server.watch(after=token)
        running = server.consumer("running", snapshot=False)
        with crdtsync.open(tmp_path / "till", role="edge", join=[address], lease=600, **DEFAULTS) as till:
            till.sync_now(timeout=PATIENCE)
            server.wait_for(complete, timeout=PATIENCE)
            till.lwwregister("later").set(1)
            till.sync_now(timeout=PATIENCE)
        assert has_tombstones(server)
        assert_refused(server)
        batch = running.next(0)
        assert batch is not None and not batch.snapshot
        browser.refresh(api)
        assert browser.values() == {"kept": 1, "later": 1}
    monkeypatch.undo()
    with open_server(address) as server:
        with crdtsync.open(tmp_path / "till", role="edge", join=[address], lease=600, **DEFAULTS):
            until(lambda: not has_tombstones(server), PATIENCE)
        assert_refused(server)
    with open_server(address) as server:
        assert_refused(server)
