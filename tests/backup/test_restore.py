"""Restoring into a directory is atomic, keeps existing files, and gives the store a new identity."""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
from pathlib import Path
from typing import Any

import pytest

import crdtsync as library
from crdtsync.backup import restore
from crdtsync.backup.chain import Chain
from crdtsync.backup.reader import Backup
from crdtsync.errors import BackupDamaged, FileThere, ForeignDirectory, InvalidKey, JoinError, StoreInUse
from crdtsync.sharing.sockets import ADMIN_SOCKET
from crdtsync.storage.filenames import is_own
from crdtsync.storage.integrity.check import check
from tests.backup.helpers import contents, fill, opened


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    with opened(tmp_path / "source", name="source") as node:
        fill(node)
        node.backup(tmp_path / "b")
    return tmp_path / "b"


def test_restored_store_passes_check(backup: Path, tmp_path: Path) -> None:
    (tmp_path / "r").mkdir()
    restore(backup, tmp_path / "r", new_cluster=True)
    report = check(tmp_path / "r")
    assert report.ok, report.lines()
    assert sorted(entry.name for entry in (tmp_path / "r").iterdir() if entry.name != "table.mdb-lock") == [
        "CRDTSYNC", "journal", "lock", "table.mdb", "table.state",
    ]  # fmt: skip


def test_existing_files_are_left_untouched(backup: Path, tmp_path: Path) -> None:
    target = tmp_path / "r"
    target.mkdir()
    (target / "notes").write_text("mine")
    with pytest.raises(FileThere, match="'notes'") as refused:
        restore(backup, target)
    assert "--force" not in refused.value.hint  # it would not help
    with pytest.raises(ForeignDirectory):
        restore(backup, target, force=True)
    assert (target / "notes").read_text() == "mine" and len(list(target.iterdir())) == 1
    (tmp_path / "file").write_text("mine")
    with pytest.raises(ForeignDirectory):
        restore(backup, tmp_path / "file", force=True)
    with pytest.raises(InvalidKey):
        restore(backup, tmp_path / "new", name="a\0b")
    assert not (tmp_path / "new").exists()


def test_store_without_its_marker_is_not_mistaken_for_leftovers(backup: Path, tmp_path: Path) -> None:
    (tmp_path / "source" / "CRDTSYNC").unlink()
    before = {path: path.read_bytes() for path in (tmp_path / "source").rglob("*") if path.is_file()}
    for force, error in ((False, FileThere), (True, ForeignDirectory)):
        with pytest.raises(error):
            restore(backup, tmp_path / "source", force=force)
    assert {path: path.read_bytes() for path in before if path.name != "lock"} == {
        path: data
        for path, data in before.items()
        if path.name != "lock"  # it holds the last owner's pid
    }


def test_a_store_is_replaced_only_by_force_and_never_in_use(backup: Path, tmp_path: Path) -> None:
    with opened(tmp_path / "r") as node:
        node.gset("mine").add(1)
        for force in (False, True):
            with pytest.raises(StoreInUse):
                restore(backup, tmp_path / "r", force=force)
    with pytest.raises(FileThere, match="--force"):
        restore(backup, tmp_path / "r", new_cluster=True)
    with opened(tmp_path / "r") as node:
        assert 1 in node.gset("mine")
    restore(backup, tmp_path / "r", new_cluster=True, force=True)
    with opened(tmp_path / "r") as node, opened(tmp_path / "source") as source:
        assert contents(node) == contents(source)


def test_interrupted_restore_leaves_no_store_and_can_be_retried(backup: Path, tmp_path: Path) -> None:
    def interrupt(done: int, total: int | None) -> None:
        raise KeyboardInterrupt

    target = tmp_path / "r"
    with pytest.raises(KeyboardInterrupt):
        restore(backup, target, progress=interrupt)
    assert [entry.name for entry in target.iterdir()] == ["lock"]  # another process may be about to lock it
    # Simulate a kill while the store is being built, and then while it is being moved into place.
    restore(backup, tmp_path / "other", new_cluster=True)
    shutil.copytree(tmp_path / "other", target / ".restoring")
    with pytest.raises(ForeignDirectory):
        opened(target)
    (target / "table.mdb").write_bytes((tmp_path / "other" / "table.mdb").read_bytes())
    with pytest.raises(ForeignDirectory):
        opened(target)
    restore(backup, target, new_cluster=True)
    with opened(target) as node, opened(tmp_path / "source") as source:
        assert node.digest() == source.digest()


@pytest.mark.parametrize("step", range(4))
def test_interrupt_while_moving_into_place_leaves_an_empty_directory(
    backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: int
) -> None:
    """The old store is gone by then, and half of the new one would look like a foreign directory."""
    target, replace, steps = tmp_path / "r", os.replace, iter(range(4))
    restore(backup, target, new_cluster=True)

    def interrupted(source: Any, place: Any) -> None:
        if Path(place).parent == target and next(steps) == step:
            raise KeyboardInterrupt
        replace(source, place)

    monkeypatch.setattr("os.replace", interrupted)
    with pytest.raises(KeyboardInterrupt):
        restore(backup, target, new_cluster=True, force=True)
    monkeypatch.undo()
    assert [entry.name for entry in target.iterdir()] in ([], ["lock"])
    restore(backup, target, new_cluster=True)
    assert check(target).ok


def test_only_the_store_is_replaced(backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Backups, keys and settings next to the store are kept, whether or not the restore succeeds."""
    source, replace = tmp_path / "source", os.replace
    (source / "pki").mkdir()
    (source / "table.mdb.bak").write_text("mine")
    (source / "pki" / "n1.key").write_text("key")
    os.replace(backup, source / "full.backup")
    mine = {path: path.read_bytes() for path in (source / "full.backup", source / "pki" / "n1.key")}

    def interrupted(old: Any, new: Any) -> None:
        if Path(new) == source / "table.mdb":
            raise KeyboardInterrupt
        replace(old, new)

    monkeypatch.setattr("os.replace", interrupted)
    with pytest.raises(KeyboardInterrupt):
        restore(source / "full.backup", source, force=True)
    monkeypatch.undo()
    with pytest.raises(FileThere, match=r"full\.backup"):
        restore(source / "full.backup", source)
    restore(source / "full.backup", source, new_cluster=True, force=True)
    assert {path: path.read_bytes() for path in mine} == mine and (source / "table.mdb.bak").exists()
    assert not (source / ".restoring").exists() and check(source).ok


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create files owned by another user")
@pytest.mark.parametrize("there", [False, True])
def test_store_restored_by_root_belongs_to_the_directory_owner(backup: Path, tmp_path: Path, there: bool) -> None:
    home, nobody = tmp_path / ("source" if there else "r"), 65_534
    home.mkdir(exist_ok=True)
    for path in (home, *home.rglob("*")):
        os.chown(path, nobody, nobody)
    restore(backup, home, force=there)
    assert {path.name for path in home.rglob("*") if path.stat().st_uid != nobody} == set()


def test_backup_inside_the_store_is_not_deleted_with_it(backup: Path, tmp_path: Path) -> None:
    inside = tmp_path / "source" / "journal" / "full.backup"
    os.replace(backup, inside)
    before = {path: path.read_bytes() for path in (tmp_path / "source").rglob("*") if path.is_file()}
    (tmp_path / "link").symlink_to(tmp_path / "source")
    for place in (tmp_path / "source", tmp_path / "link"):
        with pytest.raises(FileThere, match="is among the files"):
            restore(inside, place, force=True)
    before.pop(tmp_path / "source" / "lock")  # it holds the last owner's pid
    assert {path: path.read_bytes() for path in before} == before


def test_every_file_that_a_node_creates_is_recognized_as_its_own(tmp_path: Path) -> None:
    with opened(tmp_path / "a") as node, library.serve(node, admin=f"unix:{tmp_path / 'a' / ADMIN_SOCKET}"):
        fill(node)
        node.backup(tmp_path / "b")
        node.restore(tmp_path / "b")
        assert {entry.name for entry in (tmp_path / "a").iterdir() if not is_own(entry.name)} == set()
        assert (tmp_path / "a" / ADMIN_SOCKET).exists()


def test_failed_restore_keeps_the_lock_file(backup: Path, tmp_path: Path) -> None:
    """If the file were deleted, a process that had it open would lock a file that the next process cannot see."""
    waiting: list[int] = []

    def fail(done: int, total: int | None) -> None:
        waiting.append(os.open(tmp_path / "r" / "lock", os.O_RDWR))
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        restore(backup, tmp_path / "r", progress=fail)
    try:
        fcntl.flock(waiting[0], fcntl.LOCK_EX | fcntl.LOCK_NB)
        with pytest.raises(StoreInUse):
            opened(tmp_path / "r")
    finally:
        os.close(waiting[0])
    opened(tmp_path / "r").close()  # a directory with only a lock file counts as empty


def test_source_and_restored_copy_never_share_a_dot(backup: Path, tmp_path: Path) -> None:
    restore(backup, tmp_path / "r", new_cluster=True)
    with opened(tmp_path / "source") as source, opened(tmp_path / "r") as copy:
        before = source.clock()
        source.gcounter("hits").increment()
        copy.gcounter("hits").increment()
        assert copy.name != source.name and copy.status()["cluster"] != source.status()["cluster"]
        ours, theirs = set(source.clock()) - set(before), set(copy.clock()) - set(before)
        assert len(ours) == len(theirs) == 1 and not ours & theirs
        assert {a: s for a, s in source.clock().items() if a in before} == before


def test_restored_node_is_not_a_member_until_admitted(backup: Path, tmp_path: Path) -> None:
    restore(backup, tmp_path / "r", name="again")
    with pytest.raises(JoinError):
        opened(tmp_path / "r", join_timeout=0.2)
    with opened(tmp_path / "r", new_cluster=True) as node:  # or found a new cluster
        assert node.name == "again" and node.gcounter("hits").value == 3
        cluster = node.status()["cluster"]
    with opened(tmp_path / "r", new_cluster=True) as node:  # the cluster is founded only once
        assert node.status()["cluster"] == cluster


def test_new_cluster_can_be_founded_from_a_backup(backup: Path, tmp_path: Path) -> None:
    restore(backup, tmp_path / "r", new_cluster=True)
    with (
        opened(tmp_path / "r", listen="127.0.0.1:0") as first,
        opened(tmp_path / "empty", listen="127.0.0.1:0", join=[first.address]) as second,
    ):
        assert second.digest() == first.digest()
        with socket.socket() as unused:  # bound but not listening, so connections are refused
            unused.bind(("127.0.0.1", 0))
            unreachable = f"127.0.0.1:{unused.getsockname()[1]}"
            with pytest.raises(JoinError):
                opened(tmp_path / "x", listen="127.0.0.1:0", join=[unreachable], join_timeout=0.1)
        # The source belongs to the old cluster, so its writes do not reach the new one.
        with opened(tmp_path / "source", listen="127.0.0.1:0", join=[first.address]) as source:
            source.gcounter("hits").increment()
            assert first.gcounter("hits").value == 3
            assert source.name not in first.members()


def test_a_long_chain_does_not_keep_its_files_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files: list[Path] = []
    with opened(tmp_path / "a") as node:
        for number in range(8):
            node.gset("s").add(number)
            files.append(tmp_path / f"b{number}")
            node.backup(files[-1], since=files[-2] if number else None)
    peak, parts = 0, Backup.parts

    def counted(backup: Backup) -> Any:
        nonlocal peak
        for part in parts(backup):
            open_paths = [os.path.realpath(fd) for fd in Path("/proc/self/fd").iterdir()]
            peak = max(peak, sum(path.startswith(f"{tmp_path}/b") for path in open_paths))
            yield part

    monkeypatch.setattr(Backup, "parts", counted)
    restore(files[::-1], tmp_path / "r", new_cluster=True)
    assert peak == 1
    with opened(tmp_path / "r") as node:
        assert node.gset("s").value == set(range(8))


def test_file_replaced_after_the_chain_was_opened_is_rejected(tmp_path: Path) -> None:
    with opened(tmp_path / "a") as node:
        node.gset("s").add(1)
        node.backup(tmp_path / "b")
        node.backup(tmp_path / "other")
    chain = Chain([tmp_path / "b"])
    os.replace(tmp_path / "other", tmp_path / "b")
    with pytest.raises(BackupDamaged, match="record"), chain.last as backup:
        list(backup.parts())
