"""The writes of an evicted or superseded node reach the cluster by themselves, and count once."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from crdtsync import Node
from crdtsync.backup import restore
from crdtsync.errors import MembershipMisuse
from crdtsync.node import late_writes, superseded
from crdtsync.testing.cluster import DEFAULTS
from tests.system.integration.waiting import until
from tests.web.serving import error_of, served


def test_writes_that_two_evicted_nodes_have_shared_count_once(crdtsync_cluster: Any) -> None:
    cluster = crdtsync_cluster(3)
    a, b, c = cluster
    b.pncounter("hits").increment(7)
    a.lwwregister("gone").set(1)
    a.lwwregister("price").set("first")
    cluster.wait_converged()
    cluster.partition(0)
    b.pncounter("hits").increment(30)
    c.pncounter("hits").increment(100)
    b.orset("tags").add("new")
    b.lwwregister("price").set("second")
    cluster.wait_converged(nodes=[b, c])
    for node in b, c:
        a.evict(node.name, force=True)
    a.lwwregister("price").set("third")
    a.delete("gone")
    until(lambda: a.status()["counters"].get("rows_collected"), 30)
    cluster.heal()
    until(lambda: all(node.members()[node.name]["epoch"] > 1 and node.state == "member" for node in (b, c)), 30)
    cluster.wait_converged(30)
    assert {key: value for key, _, value in a.items()} == {"hits": 137, "price": "third", "tags": {"new"}}
    assert b.rescue.names() == c.rescue.names() == []


def test_a_file_that_a_crash_has_left_is_merged_at_the_start_and_its_copies_change_nothing(
    open_node: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = open_node("a", name="a", listen="127.0.0.1:0", **DEFAULTS)
    open_node("b", name="b", listen="127.0.0.1:0", join=a.address, **DEFAULTS).close()
    with open_node("b") as b:
        b.pncounter("hits").increment(30)
    a.evict("b", force=True)
    with monkeypatch.context() as patched:
        patched.setattr(late_writes, "merge_all", lambda local: None)
        with open_node("b", listen="127.0.0.1:0", join=a.address, **DEFAULTS) as b:
            until(lambda: b.state == "member" and bool(b.rescue.names()), 30)
            [name] = b.rescue.names()
    shutil.copy(tmp_path / "b/journal" / name, tmp_path / "a/journal")
    assert a.rescue.replay(name) == {"applied": 1, "skipped": 0}
    b = open_node("b", listen="127.0.0.1:0", join=a.address, **DEFAULTS)
    assert b.rescue.names() == []
    b.sync_now(30)
    assert a.get("hits") == b.get("hits") == 30


def copy_directory(old: Node, home: Path) -> None:
    old.close()
    shutil.copytree(home / "old", home / "new")


def restore_backup(old: Node, home: Path) -> None:
    old.backup(home / "backup")
    old.close()
    restore([home / "backup"], home / "new", name="b")


@pytest.mark.parametrize("move", [copy_directory, restore_backup])
def test_a_superseded_node_passes_on_its_writes_and_refuses_more(
    open_node: Any, tmp_path: Path, move: Callable[[Node, Path], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(superseded, "BODY_BYTES_MAX", 10_000)
    settings = DEFAULTS | {"listen": "127.0.0.1:0"}
    a = open_node("a", name="a", **settings)
    old = open_node("old", name="b", join=a.address, **settings)
    old.lwwregister("gone").set(1)
    old.sync_now(30)
    move(old, tmp_path)
    old = open_node("old", join=a.address, **settings)
    old.pncounter("hits").increment(1)
    old.sync_now(30)
    with old.hold_replication():  # as if it were cut off
        new = open_node("new", join=a.address, **settings)
        new.pncounter("hits").increment(10)
        new.delete("gone")
        until(lambda: a.status()["counters"].get("rows_collected"), 30)
        old.pncounter("hits").increment(100)
        old.bucket("other").orset("large").update(f"{number:0100}" for number in range(400))
    until(lambda: old.state == "superseded" and not old.pending(), 30)
    for write in (
        lambda: old.lwwregister("late").set(1),
        lambda: old.pncounter("hits").increment(),
        lambda: old.map("late").update({"field": 1}),
        lambda: old.delete("hits"),
    ):
        with pytest.raises(MembershipMisuse, match="A newer process runs under the name b"):
            write()
    with served(old) as api:
        assert error_of(api.delete("keys/hits"))[1] == "MembershipMisuse"
    new.wait_for(old.token(), 30)
    assert {key: value for key, _, value in a.items()} == {"hits": 111}
    assert len(new.bucket("other").orset("large").value) == 400
    assert a.rescue.names() == []
