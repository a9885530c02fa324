"""A logging handler that raises, for example because its disk also failed, must not stop a sync from finishing."""

from __future__ import annotations

import errno
import logging
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from crdtsync.storage.table.kv import MemoryMap
from tests.storage.helpers import add, open_store, open_store_on
from tests.storage.test_wal_sync import SlowDisk, make_syncs_fail

MAX_FAILURES = 100  # the handler stops raising after this many records, so that a failing test terminates


class FailingHandler(logging.Handler):
    """An application's handler that raises instead of calling `handleError`."""

    def __init__(self, error: type[BaseException]) -> None:
        super().__init__()
        self.error, self.refused = error, 0

    def emit(self, record: logging.LogRecord) -> None:
        self.refused += 1
        if self.refused < MAX_FAILURES:
            raise self.error(errno.EROFS, os.strerror(errno.EROFS))


@pytest.fixture(params=[OSError, SystemExit])
def failing_handler(request: pytest.FixtureRequest) -> Iterator[FailingHandler]:
    handler, log = FailingHandler(request.param), logging.getLogger("crdtsync.storage")
    log.addHandler(handler)
    yield handler
    log.removeHandler(handler)


def test_failed_sync_finishes_even_if_logging_raises(failing_handler: FailingHandler) -> None:
    disk = SlowDisk()
    store = open_store_on(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))

    def refuse() -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    disk.meanwhile = refuse
    with pytest.raises(BaseException):  # noqa: B017  # either the handler's error or the WAL's
        store.flush()
    assert failing_handler.refused < 5
    assert not store.core.writer.syncing and store.wal.failure()
    store.abandon()


def test_failed_fast_path_sync_finishes_even_if_logging_raises(failing_handler: FailingHandler, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    for number in range(2):
        store.transact("default", lambda txn, number=number: add(txn, "s", number))
    store.transact("default", lambda txn: add(txn, "s", "last"), wait=False)
    make_syncs_fail(store)
    with pytest.raises(BaseException):  # noqa: B017
        store.core.writer.sync()
    assert failing_handler.refused < 5
    assert not store.core.writer.syncing and store.wal.failure()
    store.abandon()
