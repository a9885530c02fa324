"""The directories and backups that each release has written open whole."""

from __future__ import annotations

import datetime
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.backup import restore
from tests.system.integration.released import RELEASES, Released, unpack_release
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

SECONDS = 60.0
QUICK: dict[str, Any] = {"heartbeat_interval": 0.2, "reconnect_max": 0.2, "close_timeout": 0.5}
WITH_EXPIRY = list(RELEASES)[1:]
RECORDS = {f"item:{number}": {"sku": f"s{number}", "price": number / 4} for number in range(70)}  # enough to be packed


@pytest.fixture
def old(release: str, tmp_path: Path) -> Iterator[Released]:
    released = Released(unpack_release(tmp_path, release))
    yield released
    released.stop()


@pytest.mark.parametrize("release", RELEASES)
def test_a_stopped_cluster_is_upgraded_all_at_once(old: Released, tmp_path: Path) -> None:
    address = old.open(tmp_path / "a", name="a", **QUICK)
    old("(first := node).orset('tags').add('gone')")
    old(f"[first.map(key).lwwregister(name).set(each[name]) for key, each in {RECORDS!r}.items() for name in each]")
    old.open(tmp_path / "b", name="b", join=[address], **QUICK)
    old(f"first.pncounter('n').increment(1), first.backup({str(tmp_path / 'file')!r}), first.close()")
    old("node.pncounter('n').increment(2), node.orset('tags').remove('gone'), node.orset('tags').add('unsent')")
    old.stop()

    with ExitStack() as stack:
        a = stack.enter_context(crdtsync.open(tmp_path / "a", listen=address, **QUICK))
        # The stored record of the other member has only the features of its release.
        a.sortedset("ranks").add("first", 1)
        a.lwwregister("day").set(datetime.date(2024, 2, 29))
        assert a.status()["members"]["b"]["missing_features"] == []
        b = stack.enter_context(crdtsync.open(tmp_path / "b", listen="127.0.0.1:0", **QUICK))
        until(lambda: a.digest() == b.digest(), SECONDS)
        for node in a, b:
            assert (node.get("n"), node.get("tags"), node.get("day").year) == (3, {"unsent"}, 2024)
            assert {key: node.get(key) for key in RECORDS} == RECORDS and not node.status()["rescue"]
    restore([tmp_path / "file"], tmp_path / "restored", new_cluster=True)
    with crdtsync.open(tmp_path / "restored") as node:
        assert {key: value for key, _, value in node.items()} == RECORDS | {"n": 1, "tags": {"gone"}}


@pytest.mark.parametrize("release", WITH_EXPIRY)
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
