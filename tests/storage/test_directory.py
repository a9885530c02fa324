"""The data directory: locking, foreign directories, newer formats, and truncated or corrupt files."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import lmdb
import pytest

from crdtsync.errors import (
    ConfigError,
    CrdtsyncError,
    ForeignDirectory,
    StoreDamaged,
    StoreInUse,
    UnsupportedFormat,
)
from crdtsync.storage.directory import Directory, check_marker, write_marker
from crdtsync.storage.integrity.check import check
from crdtsync.storage.table import lmdb_kv
from crdtsync.storage.table.lmdb_kv import LmdbSnapshot
from tests.platforms.marks import needs
from tests.storage.helpers import add, batch, open_store, rows_of, state_of

NOBODY = 65_534
HOLD = """
import sys
from pathlib import Path
from tests.storage.helpers import open_store, add
store = open_store(Path(sys.argv[1]))
store.transact("default", lambda txn: add(txn, "s", 1))
print("open", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("name", ["s", pytest.param("link", marks=needs("symbolic links"))])
def test_a_second_open_in_one_process_is_refused(tmp_path: Path, name: str) -> None:
    store = open_store(tmp_path / "s")
    if name == "link":
        (tmp_path / name).symlink_to(tmp_path / "s")
    with pytest.raises(StoreInUse, match="this process"):
        open_store(tmp_path / name)
    store.close()
    open_store(tmp_path / "s").close()


@pytest.mark.long
def test_second_process_is_refused_and_a_killed_process_keeps_its_writes(tmp_path: Path) -> None:
    path = tmp_path / "s"
    holder = subprocess.Popen(
        [sys.executable, "-c", HOLD, str(path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    try:
        assert holder.stdout is not None and holder.stdout.readline() == "open\n"
        with pytest.raises(StoreInUse, match=str(holder.pid)):
            open_store(path)
    finally:
        holder.kill()
        holder.communicate()
    store = open_store(path)
    assert len(rows_of(store)) == 1, "unsynced writes survive kill -9"
    store.close()


@needs("fork")
def test_forked_child_gets_a_forked_error(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s")
    store.transact("default", lambda txn: add(txn, "s", 1))
    read, write = os.pipe()
    child = os.fork()
    if child == 0:
        outcomes = []
        for call in (lambda: store.transact("default", lambda txn: add(txn, "s", 2)), store.flush, store.checkpoint):
            try:
                call()
                outcomes.append("nothing")
            except CrdtsyncError as error:
                outcomes.append(type(error).__name__)
        store.close()
        os.write(write, " ".join(outcomes).encode())
        os._exit(0)
    os.close(write)
    os.waitpid(child, 0)
    with os.fdopen(read) as pipe:
        assert pipe.read() == "Forked Forked Forked"
    store.transact("default", lambda txn: add(txn, "s", 3))
    assert len(rows_of(store)) == 2
    store.close()


def test_a_foreign_directory_is_refused_and_left_alone(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("chapter one")
    with pytest.raises(ForeignDirectory, match=r"thesis\.txt"):
        open_store(tmp_path)
    assert os.listdir(tmp_path) == ["thesis.txt"]


@pytest.mark.parametrize("where", ["file", "file/below", pytest.param("dangling", marks=needs("symbolic links"))])
def test_a_file_in_the_way_is_a_foreign_directory(tmp_path: Path, where: str) -> None:
    (tmp_path / "file").write_text("chapter one")
    if where == "dangling":
        (tmp_path / where).symlink_to(tmp_path / "no" / "where")
    with pytest.raises(ForeignDirectory, match="exists and is not a directory"):
        open_store(tmp_path / where)
    assert (tmp_path / "file").read_text() == "chapter one"


@pytest.mark.parametrize("name", ["CRDTSYNC", "lock"])
def test_directory_in_place_of_a_store_file_is_foreign(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()
    with pytest.raises(ForeignDirectory, match="is a directory"):
        open_store(tmp_path)


@pytest.mark.parametrize("path", ["", "a\0b", 5, b"a"])
def test_invalid_path_is_rejected(path: Any) -> None:
    with pytest.raises(ConfigError, match="path"):
        Directory(path)


@needs("fork")
def test_running_forked_child_does_not_hold_the_directory_lock(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s")
    read, write = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            open_store(tmp_path / "s")
        except StoreInUse as error:
            os.write(write, str(error).encode())
        time.sleep(60)
        os._exit(0)
    try:
        assert f"another process (pid {os.getpid()})" in os.read(read, 1000).decode()
        store.close()
        open_store(tmp_path / "s").close()
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)
        os.close(read)
        os.close(write)


@pytest.mark.parametrize("name", ["table.mdb", "table.mdb-lock"])
def test_read_only_table_raises_a_permission_error_not_corruption(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    open_store(tmp_path / "s").close()
    (tmp_path / "s" / name).chmod(0o444)
    with suppress(PermissionError), open(tmp_path / "s" / name, "r+b"):  # root can write regardless of the mode
        real_open = os.open

        def refuse(path: object, *rest: Any, **more: Any) -> int:
            if str(path).endswith(name):
                raise PermissionError(13, "Permission denied", str(path))
            return real_open(path, *rest, **more)  # type: ignore[arg-type]

        monkeypatch.setattr("os.open", refuse)
    with pytest.raises(PermissionError, match=f"{name}'"):
        open_store(tmp_path / "s")


@needs("owners")
@pytest.mark.skipif(os.name == "posix" and os.geteuid() != 0, reason="only root can create files owned by another user")
def test_files_created_by_root_belong_to_the_directory_owner(tmp_path: Path) -> None:
    """A backup or check run as root must not lock out the service's user, here `nobody`."""
    home = tmp_path / "s"
    home.mkdir()
    os.chown(home, NOBODY, NOBODY)
    store = open_store(home)
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.core.disk.write("rescue-1-1", b"")
    store.close()
    (home / "table.mdb-lock").unlink()
    assert check(home).figures
    found = {path.name: (path.stat().st_uid, path.stat().st_gid) for path in home.rglob("*")}
    assert {"lock", "journal", "table.mdb", "table.mdb-lock", "table.state", "rescue-1-1"} < set(found)
    assert set(found.values()) == {(NOBODY, NOBODY)}, found


def test_lmdb_page_errors_are_reported_as_corruption(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any, **__: Any) -> Any:
        raise lmdb.PageNotFoundError("MDB_PAGE_NOTFOUND")

    class Broken:
        get = cursor = fail

    store = open_store(tmp_path / "s")
    store.close()
    snapshot = LmdbSnapshot(cast("Any", store.core.table), cast("Any", Broken()), {"rows": 1})
    for read in (lambda: snapshot.get("rows", b"k"), lambda: list(snapshot.range("rows", b""))):
        with pytest.raises(StoreDamaged, match="cannot read"):
            read()
    monkeypatch.setattr(lmdb_kv, "existing", fail)
    with pytest.raises(StoreDamaged, match="cannot read"):
        open_store(tmp_path / "s")
    monkeypatch.undo()
    open_store(tmp_path / "s").close()


def test_a_newer_format_is_refused(tmp_path: Path) -> None:
    open_store(tmp_path / "s").close()
    marker = tmp_path / "s" / "CRDTSYNC"
    marker.write_text(marker.read_text().replace("format 3.0", "format 4.0"))
    with pytest.raises(UnsupportedFormat, match=r"4\.0"):
        open_store(tmp_path / "s")
    marker.write_text("crdtsync store, format 3.7; see elsewhere\n")
    open_store(tmp_path / "s").close()


def test_store_created_concurrently_by_another_process_is_recognized(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    listdir = os.listdir

    def late(path: Path) -> Any:
        write_marker(tmp_path)
        return listdir(path)

    monkeypatch.setattr(os, "listdir", late)
    assert check_marker(tmp_path)


@needs("symbolic links")
def test_dangling_marker_symlink_is_a_foreign_directory(tmp_path: Path) -> None:
    (tmp_path / "CRDTSYNC").symlink_to(tmp_path / "nowhere")
    with pytest.raises(ForeignDirectory):
        check_marker(tmp_path)


def test_garbled_marker_is_reported_as_corruption(tmp_path: Path) -> None:
    open_store(tmp_path / "s").close()
    for content in (b"", b"\xff\xfe", b"crdtsync store, format x.y; \n"):
        (tmp_path / "s" / "CRDTSYNC").write_bytes(content)
        with pytest.raises(StoreDamaged) as refused:
            open_store(tmp_path / "s")
        assert "accept_damage" not in str(refused.value)  # it would not help: the format version is unknown


def test_node_name_cannot_change_once_published(tmp_path: Path) -> None:
    open_store(tmp_path / "s", name="before").close()
    store = open_store(tmp_path / "s", name="a")
    store.identity.publish(7)
    store.close()
    with pytest.raises(ConfigError, match="'a'"):
        open_store(tmp_path / "s", name="b")
    store = open_store(tmp_path / "s", name="")
    assert store.node == "a"
    store.close()
    nameless = open_store(tmp_path / "t", name="")
    assert nameless.node.startswith("node-")
    nameless.close()


@pytest.mark.parametrize("seed", range(3))
def test_truncated_table_raises_a_typed_error_instead_of_sigbus(seed: int, tmp_path: Path) -> None:
    store, rng = open_store(tmp_path / "s"), random.Random(seed)
    for _ in range(50):
        batch(store, rng, 8)
        if rng.random() < 0.1:
            store.checkpoint()
    expected = state_of(store)
    store.close()
    table = tmp_path / "s" / "table.mdb"
    original = table.read_bytes()
    for size in sorted({0, 1, 100, 4095, 4096, 8191, 8192, *(rng.randrange(len(original)) for _ in range(10))}):
        table.write_bytes(original[:size])
        try:
            store = open_store(tmp_path / "s")
        except StoreDamaged:
            continue
        assert state_of(store) == expected
        store.close()
    table.write_bytes(original)
    store = open_store(tmp_path / "s")
    assert state_of(store) == expected
    store.close()


def test_garbage_table_file_raises_a_typed_error(tmp_path: Path) -> None:
    open_store(tmp_path / "s").close()
    rng = random.Random(1)
    for content in (b"x", rng.randbytes(100), rng.randbytes(100_000), bytes(8192), b"SQLite format 3\0" * 1000):
        (tmp_path / "s" / "table.mdb").write_bytes(content)
        with pytest.raises(StoreDamaged):
            open_store(tmp_path / "s")


def test_store_opened_by_relative_path_is_unaffected_by_chdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The process changes to a directory in which another store has the same relative path."""
    for place in ("here", "there"):
        store = open_store(tmp_path / place / "data", name=place)
        store.transact("default", lambda txn, place=place: add(txn, "s", place))
        there = rows_of(store)
        store.close()
    monkeypatch.chdir(tmp_path / "here")
    store = open_store("data", segment_bytes=1 << 12)  # type: ignore[arg-type]
    monkeypatch.chdir(tmp_path / "there")
    for number in range(200):
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
        if number % 50 == 0:
            store.checkpoint()
    rows = rows_of(store)
    store.close()
    assert len(rows) == 201
    assert rows_of(open_store(tmp_path / "here" / "data")) == rows
    monkeypatch.chdir("/")
    assert rows_of(open_store(tmp_path / "there" / "data")) == there
