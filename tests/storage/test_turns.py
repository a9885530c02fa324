"""Writers pause for a checkpoint's calls to LMDB only while checkpoints are behind, and never for long."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from crdtsync.errors import TableFailed
from crdtsync.storage import turns
from crdtsync.storage.store import Store
from crdtsync.storage.table import lmdb_kv
from crdtsync.storage.table.blocks import write_blocks
from tests.storage.helpers import add, open_store

LIMIT = 1 << 16


def fill(store: Store, share: float) -> None:
    """Write until this share of `dirty_bytes_max` is dirty."""
    while store.core.dirty < share * LIMIT:
        store.transact("default", lambda txn: add(txn, "set", txn.next))


def open_small(path: Path) -> Store:
    return open_store(path, checkpoint_bytes=LIMIT // 2, dirty_bytes_max=LIMIT)


def test_a_checkpoint_takes_turns_from_a_delayed_write_until_a_small_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def watched(*arguments: Any) -> list[bytes]:
        paused.add(store.core.writer.dirty_max == 0)
        return write_blocks(*arguments)

    paused: set[bool] = set()
    with closing(open_small(tmp_path / "s")) as store:
        monkeypatch.setattr(lmdb_kv, "write_blocks", watched)
        for share, expected in ((0.5, False), (0.9, True), (0.5, True), (0.1, False), (0.5, False)):
            paused.clear()
            fill(store, share)
            store.checkpoint()
            assert paused == {expected}, share
            assert store.core.writer.dirty_max == store.core.throttle_bytes


def test_a_writer_waits_for_the_end_of_the_turn(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "TURN_MAX", 600.0)
    with closing(open_small(tmp_path / "s")) as store, ThreadPoolExecutor(1) as pool:
        store.core.turns.throttled = True
        with store.core.turns.during_checkpoint(is_large=True):
            written = pool.submit(fill, store, 0.001)
            with pytest.raises(TimeoutError):
                written.result(0.05)
            store.core.turns.give()
            written.result(60)


def test_a_writer_ends_a_turn_that_takes_too_long(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "TURN_MAX", 0.01)
    with closing(open_small(tmp_path / "s")) as store:
        store.core.turns.throttled = True
        with store.core.turns.during_checkpoint(is_large=True):
            fill(store, 0.001)
            assert store.core.writer.dirty_max == store.core.throttle_bytes


def test_a_failed_checkpoint_ends_its_turn(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> None:
        raise OSError("refused by the test")

    with closing(open_small(tmp_path / "s")) as store, monkeypatch.context() as patch:
        fill(store, 0.9)
        patch.setattr(lmdb_kv, "write_blocks", fail)
        with pytest.raises(TableFailed):
            store.checkpoint()
        assert store.core.writer.dirty_max == store.core.throttle_bytes
