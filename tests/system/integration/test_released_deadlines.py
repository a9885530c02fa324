"""Stores and backups of every release that has expiry open with their deadlines, and its nodes take today's rows."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from crdtsync.backup import restore
from tests.system.integration.released import Released, unpack_release
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture(params=["25300da8", "05d7b637", "8e82e4b8", "178cee52", "0d1b14d5", "9d41f651"])
def old(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Released]:
    released = Released(unpack_release(tmp_path, request.param))
    yield released
    released.stop()


def test_a_store_and_a_backup_keep_their_deadlines(old: Released, tmp_path: Path) -> None:
    old.open(tmp_path / "store")
    old("node.lwwregister('string').set(1, ttl=1000), node.map('record').update({'a': 1}, ttl=1000)")
    # Such a write left the deadline's row as it was, with the timestamp of the earlier write.
    old("node.lwwregister('rewritten').set(1, ttl=1000), node.lwwregister('rewritten').compare_and_set(1, 1)")
    old("node.lwwregister('brief').set(1, ttl=2)")
    old(f"node.backup({str(tmp_path / 'file')!r}), node.close()")
    restore([tmp_path / "file"], tmp_path / "restored", new_cluster=True)
    for name in "store", "restored":
        with crdtsync.open(tmp_path / name) as node:
            assert all(900 < (node.ttl(key) or 0) <= 1000 for key in ("string", "record", "rewritten"))
            until(lambda: len(node.local.store.core.named["default"].deadlines) == 3, 30)
            assert "brief" not in node


def test_an_older_edge_node_follows_expiry(old: Released, tmp_path: Path) -> None:
    with crdtsync.open(None, listen="127.0.0.1:0", heartbeat_interval=0.2, collect_interval=0.2) as server:
        old(f"(node := crdtsync.open({str(tmp_path / 'edge')!r}, role='edge', join={server.address!r})).name")
        for key, ttl in ("gone", 0), ("timed", 1000), ("kept", 1000):
            server.lwwregister(key).set(1, ttl=ttl)
        server.expire("kept", None)
        until(lambda: len(server.local.store.core.named["default"].deadlines) == 1, 60)
        old(f"node.wait_for({server.token()!r}, 60)")
        assert old("list(node.keys()), node.ttl('kept'), node.ttl('timed') > 900") == [["kept", "timed"], None, True]
