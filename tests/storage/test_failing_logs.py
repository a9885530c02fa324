"""A log that cannot be written, as on the disk that has just failed: its error must not keep a sync from ending."""

from __future__ import annotations

import errno
import logging
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from crdtsync.storage.table.kv import MemoryMap
from tests.storage.helpers import add, on_seams, open_store
from tests.storage.test_runs import COMPILED
from tests.storage.test_syncing import SlowDisk

MOST = 100  # records refused; then the log lets go, or a test that fails would never end


class FullLog(logging.Handler):
    """A handler of somebody's own, which does without `handleError`."""

    def __init__(self, error: type[BaseException]) -> None:
        super().__init__()
        self.error, self.refused = error, 0

    def emit(self, record: logging.LogRecord) -> None:
        self.refused += 1
        if self.refused < MOST:
            raise self.error(errno.EROFS, os.strerror(errno.EROFS))


@pytest.fixture(params=[OSError, SystemExit])
def full_log(request: pytest.FixtureRequest) -> Iterator[FullLog]:
    handler, log = FullLog(request.param), logging.getLogger("crdtsync.storage")
    log.addHandler(handler)
    yield handler
    log.removeHandler(handler)


def test_a_refused_sync_ends_though_the_log_refuses_as_well(full_log: FullLog) -> None:
    disk = SlowDisk()
    store = on_seams(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))

    def refuse() -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    disk.meanwhile = refuse
    with pytest.raises(BaseException):  # noqa: B017  # the log's or the journal's
        store.flush()
    assert full_log.refused < 5
    assert not store.core.writer.syncing and store.wal.failure()
    store.abandon()


@COMPILED
def test_so_does_one_that_goes_the_short_way(full_log: FullLog, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    for number in range(2):
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
    store.transact("default", lambda txn: add(txn, "s", "last"), wait=False)
    reading, writing = os.pipe()
    os.dup2(reading, store.wal.journal._segment.file)  # type: ignore[attr-defined]  # which nothing can sync
    os.close(reading)
    os.close(writing)
    with pytest.raises(BaseException):  # noqa: B017
        store.core.writer.sync()
    assert full_log.refused < 5
    assert not store.core.writer.syncing and store.wal.failure()
    store.abandon()
