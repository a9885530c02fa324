"""Restore when the caller is killed: a partial upload leaves nothing, and a merge in progress completes."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.storage.filenames import RECEIVED
from crdtsync.transport.pb import admin_pb2 as pb
from tests.backup.helpers import opened
from tests.backup.test_merge import lost_write
from tests.service.caller import Caller
from tests.system.integration.waiting import until

SECONDS = 30.0
SEND = """
import sys, threading
from pathlib import Path
from crdtsync.transport.pb import admin_pb2 as pb
from tests.service.caller import Caller
address, path, extent = sys.argv[1:]
def chunks():
    yield pb.RestoreChunk(data=Path(path).read_bytes(), last=True)
    if extent != "full":
        threading.Event().wait()
with Caller(address) as caller:
    caller.call("Restore", chunks(), None)
"""


class BlockedRestore:
    """A served node that has lost a write, and a subprocess that uploads a backup containing it."""

    def __init__(self, node: crdtsync.Node, directory: Path, complete: bool) -> None:
        self.node, self.home = node, directory / "copy"
        self.begun, self.proceed = threading.Event(), threading.Event()
        self._restore, node.restore = node.restore, self._held  # type: ignore[method-assign]
        self.server = crdtsync.serve(node, serve="", admin=f"unix:{directory}/admin")
        arguments = [self.server.admin_address, str(directory / "b"), "full" if complete else "half"]
        self.caller = subprocess.Popen([sys.executable, "-c", SEND, *arguments])

    def _held(self, *arguments: Any, **named: Any) -> Any:
        self.begun.set()
        assert self.proceed.wait(SECONDS)
        return self._restore(*arguments, **named)

    def kill(self) -> None:
        """Kill the caller with SIGKILL."""
        self.caller.kill()
        self.caller.wait()

    @property
    def running(self) -> int:
        """The number of running calls."""
        return int(self.server.status()["running"])

    def received(self) -> list[Path]:
        """Return the uploaded files and directories that are still on disk."""
        found = list(self.home.glob(f"{RECEIVED}*"))
        for place in found[:]:
            with suppress(FileNotFoundError):  # it may be deleted concurrently
                found += place.iterdir()
        return found

    def detached(self) -> bool:
        """Return whether the server has noticed that the caller disconnected."""
        return bool(self.server._calls._detached)

    @property
    def merged(self) -> bool:
        return bool(self.node.pncounter("lost").value == 5)


@contextmanager
def restoring(tmp_path: Path, complete: bool = True) -> Iterator[BlockedRestore]:
    with lost_write(tmp_path) as node:
        running = BlockedRestore(node, tmp_path, complete)
        try:
            yield running
        finally:
            running.proceed.set()
            running.kill()
            running.server.stop()


def test_merge_continues_after_its_caller_is_killed(tmp_path: Path) -> None:
    with restoring(tmp_path) as restore:
        until(restore.begun.is_set, SECONDS)
        assert restore.received()
        restore.kill()
        until(restore.detached, SECONDS)
        assert restore.running == 1
        restore.proceed.set()
        until(lambda: restore.running == 0, SECONDS)
        assert restore.merged and not restore.received()


@pytest.mark.long
def test_stop_waits_for_a_detached_merge(tmp_path: Path) -> None:
    with restoring(tmp_path) as restore:
        until(restore.begun.is_set, SECONDS)
        restore.kill()
        until(restore.detached, SECONDS)
        stopping = threading.Thread(target=restore.server.stop, args=(SECONDS,))
        stopping.start()
        stopping.join(0.2)
        assert stopping.is_alive()
        restore.proceed.set()
        stopping.join(SECONDS)
        assert not stopping.is_alive() and restore.merged and not restore.received()


def test_stop_waits_no_longer_than_the_grace_period(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with restoring(tmp_path) as restore:
        until(restore.begun.is_set, SECONDS)
        restore.kill()
        until(restore.detached, SECONDS)
        restore.server.stop(0.1)
        assert "1 calls are still running after their callers disconnected" in caplog.text
        restore.proceed.set()
        until(lambda: not restore.received(), SECONDS)
        assert restore.merged


def test_incomplete_upload_leaves_nothing(tmp_path: Path) -> None:
    with restoring(tmp_path, complete=False) as restore:
        restore.proceed.set()
        until(lambda: bool(restore.received()), SECONDS)
        restore.kill()
        until(lambda: restore.running == 0 and not restore.received(), SECONDS)
        assert not restore.begun.is_set() and not restore.merged


def test_error_of_a_detached_merge_is_counted(tmp_path: Path) -> None:
    with restoring(tmp_path) as restore:
        until(restore.begun.is_set, SECONDS)
        next(path for path in restore.received() if path.is_file()).write_bytes(b"damaged meanwhile")
        restore.kill()
        until(restore.detached, SECONDS)
        restore.proceed.set()
        until(lambda: restore.running == 0, SECONDS)
        assert restore.node.status()["counters"]["backup_damaged"] == 1
        assert restore.server.status()["methods"]["Admin.Restore"]["errors"] == 1
        assert not restore.merged and not restore.received()


def test_leftover_uploads_are_deleted_on_open(tmp_path: Path) -> None:
    left = tmp_path / "a" / f"{RECEIVED}x"
    with opened(tmp_path / "a"):
        left.mkdir()
        (left / "file 1").write_bytes(b"a backup")
    with opened(tmp_path / "a"):
        assert not left.exists()


def test_node_without_a_directory_can_be_restored(node: crdtsync.Node, operator: Caller, tmp_path: Path) -> None:
    node.gcounter("hits").increment()
    node.backup(tmp_path / "b")
    assert operator.call("Restore", iter([pb.RestoreChunk(data=(tmp_path / "b").read_bytes(), last=True)])).json
