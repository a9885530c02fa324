"""A large commit starts writing its pages early, and does not depend on that."""

from __future__ import annotations

import os
import sys
import threading
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from crdtsync.storage.table.encoding import ROWS
from crdtsync.storage.table.kv import Changes
from crdtsync.storage.table.lmdb_kv import WRITEBACK_FROM, LmdbMap
from crdtsync.storage.table.writeback import early_writeback
from crdtsync.support import portable
from tests.platforms.marks import needs


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has no sync_file_range")
@needs("unix calls")
def test_pages_are_written_back_until_the_commit_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def watched(fd: int) -> bool:
        if start_writeback(fd):
            started.set()
        return True

    start_writeback, started, threads = portable.start_writeback, threading.Event(), set(threading.enumerate())
    monkeypatch.setattr(portable, "start_writeback", watched)
    (tmp_path / "file").write_bytes(bytes(8192))
    with pytest.raises(KeyError), early_writeback(os.fspath(tmp_path / "file")):
        assert started.wait(60)
        raise KeyError
    assert set(threading.enumerate()) <= threads


def posix_locks(path: Path) -> list[str]:
    """Return the POSIX locks on a file."""
    lines = Path("/proc/locks").read_text().splitlines()
    mine = [line for line in lines if f" {os.getpid()} " in line and f":{path.stat().st_ino} " in line]
    return sorted({line.split(maxsplit=1)[1] for line in mine if "POSIX" in line})


@pytest.mark.skipif(sys.platform == "darwin", reason="macOS has no /proc/locks")
@needs("/proc")
def test_lmdb_keeps_its_locks(tmp_path: Path) -> None:
    """Closing any descriptor of a file drops the process's POSIX locks on it, so LMDB must hold none on the table."""
    with closing(LmdbMap(tmp_path / "m", 1 << 26)) as table, closing(table.snapshot()):
        held = posix_locks(tmp_path / "m-lock")
        assert held and not posix_locks(tmp_path / "m")
        with early_writeback(table.path):
            pass
        assert posix_locks(tmp_path / "m-lock") == held


@pytest.mark.parametrize("missing", ["call", "thread", "descriptor"])
def test_a_commit_succeeds_without_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, missing: str) -> None:
    pairs = [(b"key %06d" % number, b"value") for number in range(WRITEBACK_FROM)]
    changes = Changes()
    changes.put(ROWS, pairs)
    with closing(LmdbMap(tmp_path / "m", 1 << 26)) as table:
        with monkeypatch.context() as patch:
            if missing == "call":
                patch.setattr(portable.syncs, "_sync_file_range", None)
            elif missing == "thread":
                patch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
            else:
                patch.setattr(os, "open", Mock(side_effect=OSError("too many open files")))
            table.commit(changes)
        with closing(table.snapshot()) as snapshot:
            assert list(snapshot.range(ROWS, b"")) == pairs
