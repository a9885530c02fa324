"""Merging a backup into running nodes is idempotent, recovers lost writes, and resurrects no deleted data."""

from __future__ import annotations

import random
import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from crdtsync import Node
from crdtsync.backup import restore
from crdtsync.errors import BackupDamaged, BackupMismatch, Closed, MembershipMisuse
from crdtsync.storage.integrity.check import check
from tests.backup.helpers import SECONDS, contents, fill, opened, tombstones_collected
from tests.backup.test_cluster import agree, listening
from tests.backup.test_incremental import random_write
from tests.lengths import long_share
from tests.storage.test_fold import each_as_a_new_actor, retire
from tests.system.integration.waiting import until


@contextmanager
def lost_write(tmp_path: Path, **settings: object) -> Iterator[Node]:
    """Yield a node restored from the backup `before`, which lacks the later writes in the backup `b`."""
    # A backup with collected deletions that the node has not seen cannot be merged, so GC is off until it is taken.
    with opened(tmp_path / "a", name="a", collect_interval=3600) as node:
        node.backup(tmp_path / "first")  # from here on the node writes under one actor
        fill(node)
        node.pncounter("cell").increment(7)
        node.lwwregister("old").set("old")
        node.orset("tags").add("to go")
        node.backup(tmp_path / "before")
        restore(tmp_path / "before", tmp_path / "copy", name="a", new_cluster=True)
        node.pncounter("lost").increment(5)
        node.pncounter("cell").increment(3)
        node.orset("tags").add("lost")
        node.orset("tags").discard("tag-9")
        node.lwwregister("price").set("lost")
        node.mvregister("draft").set("lost")
        node.map("product").orset("sizes").add("lost")
        node.backup(tmp_path / "b")
    with opened(tmp_path / "copy", **settings) as node:
        yield node


def held(node: Node) -> dict[str, Any]:
    objects = [one for file in node.rescue.show() for one in file["objects"]]
    return {"/".join([one["key"], *one["path"]]): one["value"] for one in objects}


def test_merging_data_that_the_node_already_has_changes_nothing(tmp_path: Path) -> None:
    with opened(tmp_path / "a") as node:
        fill(node)
        node.backup(tmp_path / "b")
        node.orset("tags").clear()
        node.gcounter("hits").increment()
        node.lwwregister("price").clear()
        node.delete("stock")
        until(tombstones_collected(node), SECONDS)
        before, clock = contents(node), node.clock()
        done = node.restore(tmp_path / "b")
        assert (done.rows, done.conflicts, done.rewritten, done.deleted) == (0, 0, 0, 0)
        assert (contents(node), node.clock()) == (before, clock)
        assert node.status()["counters"]["backups_merged"] == 1
    assert not (tmp_path / "a" / ".merging").exists()


@pytest.mark.parametrize("number", [1, 2])
def test_lost_writes_are_recovered_exactly_once(tmp_path: Path, number: int) -> None:
    with lost_write(tmp_path) as node:
        for _ in range(number):
            done = node.restore(tmp_path / "b")
        assert (done.rows > 0) == (number == 1)
        assert node.pncounter("lost").value == 5 and node.pncounter("cell").value == 10
        assert "lost" in node.orset("tags") and "tag-9" not in node.orset("tags")
        assert node.lwwregister("price").value == "lost" and node.mvregister("draft").values == ["lost"]
        with opened(tmp_path / "a") as source:
            assert node.digest() == source.digest()
        node.pncounter("lost").increment()
        assert node.pncounter("lost").value == 6
    assert check(tmp_path / "copy").ok
    with opened(tmp_path / "copy") as node:
        assert node.pncounter("lost").value == 6


def test_rows_deleted_and_collected_since_the_backup_stay_deleted(tmp_path: Path) -> None:
    """The backup has seen none of these deletions, and has events that this node has never seen."""
    with lost_write(tmp_path) as node:
        node.orset("tags").discard("to go")
        node.lwwregister("old").clear()
        node.delete("cell")
        node.delete("long")
        node.map("product").clear()
        until(tombstones_collected(node), SECONDS)
        done = node.restore(tmp_path / "b")
        assert "to go" not in node.orset("tags") and not node.lwwregister("old").exists
        assert len(node.orset("long")) == 0 and node.map("product").fields() == ["sizes"]
        assert node.pncounter("cell").value == 0 and done.deleted == 1  # the deleted 7 cannot be split from the 10
        assert held(node) == {"cell": 10}
        assert node.pncounter("lost").value == 5 and "lost" in node.orset("tags")
        assert node.lwwregister("price").value == "lost"
        digest = node.digest()
        assert node.restore(tmp_path / "b").rows == 0
        assert node.digest() == digest
        assert node.restore(tmp_path / "before").rows == 0


@pytest.mark.long
def test_a_register_below_the_stamp_floor_is_written_again(tmp_path: Path) -> None:
    with opened(tmp_path / "a") as node:
        node.gset("s").add(1)
        node.sync()
    shutil.copytree(tmp_path / "a", tmp_path / "copy")
    with opened(tmp_path / "copy") as node:
        node.backup(tmp_path / "shared")
    shutil.rmtree(tmp_path / "a")
    shutil.copytree(tmp_path / "copy", tmp_path / "a")
    with opened(tmp_path / "a") as node:
        node.lwwregister("lost").set("value")
        node.backup(tmp_path / "b")
    with listening(tmp_path / "copy") as node, listening(tmp_path / "d", node) as other:
        node.lwwregister("later").set(1)
        node.lwwregister("later").clear()
        until(
            lambda: (
                tombstones_collected(node)()
                and tombstones_collected(other)()
                and node._store.buckets.stamp_floor("default") > 0
            ),
            SECONDS,
        )
        done = node.restore(tmp_path / "b")
        assert done.rewritten == 1
        agree(node, other)
        assert other.lwwregister("lost").value == "value"
        assert other.restore(tmp_path / "b").rows == 0


@pytest.mark.parametrize("log_reaches", [True, False])
def test_a_register_that_was_deleted_after_the_backups_write_is_held(tmp_path: Path, log_reaches: bool) -> None:
    with opened(tmp_path / "a", collect_interval=3600) as node:
        node.backup(tmp_path / "first")
        node.lwwregister("price").set(1)
        node.map("product")["name"] = "Fig"
    shutil.copytree(tmp_path / "a", tmp_path / "copy")
    with opened(tmp_path / "a", collect_interval=3600) as node:
        node.lwwregister("price").set(2)
        node.map("product")["name"] = "Dried fig"
        node.lwwregister("new").set(3)
        node.backup(tmp_path / "b")
    with opened(tmp_path / "copy") as node:
        node.delete("price")
        node.delete("product")
        until(tombstones_collected(node), SECONDS)
        if not log_reaches:
            with node._store.lock:
                node._store.core.deletions.clear("default")
        assert node.restore(tmp_path / "b").deleted == 2
        assert list(node.keys()) == ["new"] and held(node) == {"price": 2, "product/name": "Dried fig"}
        node.rescue.replay(*node.rescue.names())
        assert (node.get("price"), node.get("product")) == (2, {"name": "Dried fig"})


@pytest.mark.parametrize("order", ["xy", "yx"])
def test_the_later_write_wins_in_whichever_order_two_backups_are_merged(tmp_path: Path, order: str) -> None:
    for name in "xy":
        with opened(None) as source:
            source.lwwregister("price").set(name)
            source.backup(tmp_path / name)
    with opened(None) as node:
        node.backup(tmp_path / "own")
        node.lwwregister("other").set(1)
        node.delete("other")
        until(tombstones_collected(node), SECONDS)
        for name in order:
            node.restore(tmp_path / name)
        assert node.get("price") == "y" and not held(node)


@pytest.mark.parametrize("resets", [False, True], ids=["increment", "reset"])
@pytest.mark.parametrize("is_folded", [False, True])
def test_a_backups_change_of_a_retired_cell_is_exact_or_held(tmp_path: Path, is_folded: bool, resets: bool) -> None:
    with opened(tmp_path / "a", collect_interval=3600) as node:
        node.backup(tmp_path / "first")
        node.pncounter("c").increment(5)
        node.backup(tmp_path / "before")
        node.pncounter("c").reset() if resets else node.pncounter("c").increment(100)
        node.backup(tmp_path / "b")
    restore(tmp_path / "before", tmp_path / "copy", new_cluster=True)
    with opened(tmp_path / "copy", retire_after=0, **({"cells_kept": 1} if is_folded else {})) as node:
        for _ in each_as_a_new_actor(node, range(3)):
            retire(node)
            node.pncounter("c").increment(1)
        retire(node)
        until(tombstones_collected(node), SECONDS)
        node.restore(tmp_path / "b")
        expected = (8, ["c"]) if is_folded else (3 if resets else 108, [])
        assert (node.get("c"), list(held(node))) == expected


def test_merge_on_any_member_reaches_the_cluster(tmp_path: Path) -> None:
    with lost_write(tmp_path, listen="127.0.0.1:0") as node, listening(tmp_path / "d", node) as other:
        other.restore([tmp_path / "b"])
        node.restore([tmp_path / "b"])
        agree(node, other)
        assert node.pncounter("cell").value == 10
        assert other.restore(tmp_path / "b").rows == node.restore(tmp_path / "b").rows == 0
        assert node.status()["state"] == other.status()["state"] == "member"


@pytest.mark.long
@pytest.mark.parametrize("seed", long_share(range(100, 160)))
def test_members_converge_after_a_merge_over_many_seeds(tmp_path: Path, seed: int) -> None:
    test_members_converge_after_a_merge_of_diverged_histories(tmp_path, seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_members_converge_after_a_merge_of_diverged_histories(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    with opened(tmp_path / "a") as node:
        for _ in range(80):
            random_write(rng, node)
        node.backup(tmp_path / "shared")
    shutil.copytree(tmp_path / "a", tmp_path / "copy")
    with opened(tmp_path / "a", collect_interval=1e6) as node:  # keeps its tombstones
        for _ in range(60):
            random_write(rng, node)
        node.backup(tmp_path / "b")
    with listening(tmp_path / "copy") as node, listening(tmp_path / "d", node) as other:
        for _ in range(120):
            random_write(rng, rng.choice([node, other]))
        if rng.random() < 0.7:
            until(lambda: tombstones_collected(node)() and tombstones_collected(other)(), SECONDS)
        for _ in range(20):
            random_write(rng, rng.choice([node, other]))
        rng.choice([node, other]).restore(tmp_path / "b")
        for _ in range(20):
            random_write(rng, rng.choice([node, other]))
        agree(node, other)
        until(lambda: tombstones_collected(node)() and tombstones_collected(other)(), SECONDS)
        agree(node, other)
        digest = node.digest()
        assert other.restore([tmp_path / "b"]).rows == 0
        agree(node, other)
        assert node.digest() == digest
        with listening(tmp_path / "e", other) as third:
            agree(node, other, third)


def test_chain_is_merged_as_its_final_state(tmp_path: Path) -> None:
    with opened(tmp_path / "a") as node:
        fill(node)
        node.backup(tmp_path / "b1")
        node.orset("tags").discard("tag-4")
        node.gcounter("hits").increment(4)
        until(tombstones_collected(node), SECONDS)
        node.backup(tmp_path / "b2", since=tmp_path / "b1")
        digest = node.digest()
    with opened(None) as fresh:
        fresh.restore([tmp_path / "b2", tmp_path / "b1"])
        assert fresh.digest() == digest and fresh.gcounter("hits").value == 7
        assert fresh.status()["cluster"] is not None
        assert fresh.restore([tmp_path / "b1", tmp_path / "b2"]).rows == 0


def test_backup_of_another_cluster_is_merged_only_if_safe(tmp_path: Path) -> None:
    """They are merged if that is safe, and rejected up front if peers would end up behind a GC horizon."""
    with opened(None) as foreign:
        foreign.orset("theirs").update(range(5))
        foreign.backup(tmp_path / "plain")
        foreign.orset("theirs").discard(1)
        until(tombstones_collected(foreign), SECONDS)
        foreign.backup(tmp_path / "forgetful")
    with opened(tmp_path / "a") as node:
        node.orset("mine").add(1)
        with pytest.raises(BackupMismatch, match="never seen"):
            node.restore(tmp_path / "forgetful")
        assert node.orset("theirs").value == set() and node.status()["counters"]["backup_mismatch"] == 1
        assert node.status()["cluster"] is None, "the node can still join a cluster with its data"
        node.restore(tmp_path / "plain")
        assert node.orset("theirs").value == set(range(5)) and node.orset("mine").value == {1}
    with listening(tmp_path / "b") as node, listening(tmp_path / "c", node) as other:
        with pytest.raises(BackupMismatch):
            other.restore(tmp_path / "forgetful")
        other.restore(tmp_path / "plain")
        node.orset("mine").add(2)
        agree(node, other)


def test_merge_over_the_size_limit_is_rejected(tmp_path: Path) -> None:
    with opened(None) as source:
        fill(source)
        source.backup(tmp_path / "b")
    with opened(None, merge_bytes_max=1_000) as node:
        with pytest.raises(BackupMismatch, match="at once"):
            node.restore(tmp_path / "b")
        assert contents(node) == {}


def test_corrupt_or_missing_backup_changes_nothing(tmp_path: Path) -> None:
    with opened(tmp_path / "a") as node:
        fill(node)
        node.backup(tmp_path / "b")
        before = contents(node)
        data = (tmp_path / "b").read_bytes()
        (tmp_path / "b").write_bytes(data[:-1])
        with pytest.raises(BackupDamaged):
            node.restore(tmp_path / "b")
        with pytest.raises(BackupMismatch):
            node.restore([])
        with pytest.raises(FileNotFoundError):
            node.restore(tmp_path / "absent")
        assert contents(node) == before
    with opened(None) as other:  # a node for which the backup has new rows
        empty = contents(other)
        with pytest.raises(BackupDamaged):
            other.restore(tmp_path / "b")
        assert contents(other) == empty
        assert not (tmp_path / "a" / ".merging").exists()


def test_close_stops_a_merge_and_waits_for_it(tmp_path: Path) -> None:
    begun = threading.Event()
    with lost_write(tmp_path) as node:

        def progress(done: int, total: int | None) -> None:
            begun.set()
            until(lambda: node.closed, SECONDS)

        def merge() -> None:
            with pytest.raises(Closed):
                node.restore(tmp_path / "b", progress=progress)

        merging = threading.Thread(target=merge)
        merging.start()
        assert begun.wait(SECONDS)
        node.close()
        assert not (tmp_path / "copy" / ".merging").exists()
        merging.join(SECONDS)
        assert not merging.is_alive()


def test_merge_that_stops_between_buckets_reports_partial_progress(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with opened(None) as source:
        fill(source)
        source.backup(tmp_path / "b")
    with opened(None) as node:
        merge_bucket = node.backups._merge_bucket

        def then_leave(*arguments: Any) -> Any:
            done = merge_bucket(*arguments)
            node.local.engine.ctx.state = "leaving"
            return done

        monkeypatch.setattr(node.backups, "_merge_bucket", then_leave)
        with pytest.raises(MembershipMisuse, match="Some buckets have been merged"):
            node.restore(tmp_path / "b")
        assert list(contents(node)) == ["default"]


def test_merge_queued_until_after_close_touches_nothing(tmp_path: Path) -> None:
    """By then another process may have opened the directory and started its own merge."""
    with opened(tmp_path / "a", close_timeout=0.05) as node:
        node.backup(tmp_path / "b")
        scratch, check_open, checked = tmp_path / "a" / ".merging", node.local.check, threading.Event()
        node.local.check = lambda: (check_open(), checked.set())  # type: ignore[assignment, func-returns-value]
        errors: list[Exception] = []

        def merge() -> None:
            try:
                node.restore(tmp_path / "b")
            except Closed as error:
                errors.append(error)

        merging = threading.Thread(target=merge)
        with node.backups._merging:
            merging.start()
            assert checked.wait(SECONDS)
            node.close()
            scratch.mkdir()
        merging.join(SECONDS)
        assert errors and scratch.exists()
