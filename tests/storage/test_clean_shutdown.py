"""After an unclean shutdown the table is verified before LMDB opens it, so a corrupt page cannot crash the process."""

from __future__ import annotations

import random
import shutil
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import ConfigError, RowDamaged, StoreDamaged
from crdtsync.storage.integrity import clean_shutdown
from crdtsync.storage.integrity.check import check
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import ROWS, prefix
from crdtsync.support.portable import host
from tests.storage.helpers import add, config, open_store, state_of
from tests.storage.test_check import RAW, edit

PAGE = 4096


@pytest.fixture
def verified(monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """Return a list that records each table that is verified."""
    seen: list[Path] = []
    problems = clean_shutdown.first_problem

    def record(table: Path) -> str:
        seen.append(table)
        return problems(table)

    monkeypatch.setattr(clean_shutdown, "first_problem", record)
    return seen


def make_closed_store(path: Path, count: int = 300) -> Store:
    store = open_store(path)
    for turn in range(3):
        fill(store, turn, count)
        store.checkpoint()
    store.close()
    return store


def fill(store: Store, turn: int, count: int) -> None:
    store.transact("default", lambda txn: [add(txn, f"s{turn}", n) for n in range(count)])


def open_verifies(path: Path, verified: list[Path], **settings: Any) -> bool:
    """Open and close the store, and return whether opening it verified the table."""
    verified.clear()
    open_store(path, **settings).close()
    return bool(verified)


def crash(path: Path) -> None:
    store = open_store(path)
    fill(store, 9, 1)
    store.checkpoint()
    store.abandon()


def test_cleanly_closed_table_is_not_verified(tmp_path: Path, verified: list[Path]) -> None:
    make_closed_store(tmp_path)
    assert not open_verifies(tmp_path, verified)
    assert check(tmp_path).ok  # verifies the table, but changes nothing
    assert not open_verifies(tmp_path, verified)
    assert open_verifies(tmp_path, verified, verify_on_open="always")


def test_a_table_that_changed_while_it_was_closed_is_verified(tmp_path: Path, verified: list[Path]) -> None:
    make_closed_store(tmp_path)
    table = tmp_path / "table.mdb"
    table.write_bytes(table.read_bytes())  # changes only the timestamp
    assert open_verifies(tmp_path, verified)
    assert not open_verifies(tmp_path, verified)
    for garbled in (b'{"closed": true, "size": "', b'{"closed": true, "boot": "\xe1"}'):
        (tmp_path / clean_shutdown.STATE_FILE).write_bytes(garbled)
        assert open_verifies(tmp_path, verified)
    (tmp_path / clean_shutdown.STATE_FILE).unlink()  # like a store from an earlier version
    assert open_verifies(tmp_path, verified)
    assert not open_verifies(tmp_path, verified, verify_on_open="never")


def test_table_is_verified_after_every_second_process_crash(tmp_path: Path, verified: list[Path]) -> None:
    make_closed_store(tmp_path)
    crash(tmp_path)
    crash(tmp_path)
    assert not verified, "the machine did not reboot, so the table is intact"
    crash(tmp_path)
    assert len(verified) == 1, "repeated crashes may be caused by the table"
    crash(tmp_path)
    assert len(verified) == 1
    crash(tmp_path)
    assert len(verified) == 2


@pytest.mark.parametrize("boot", ["another", None], ids=["rebooted", "no boot id"])
def test_table_is_verified_after_a_machine_crash(
    tmp_path: Path, verified: list[Path], monkeypatch: pytest.MonkeyPatch, boot: str | None
) -> None:
    make_closed_store(tmp_path / "s")
    where = tmp_path / "sys/kernel/random/boot_id"
    where.parent.mkdir(parents=True)
    where.write_text("one\n")
    monkeypatch.setattr(host, "PROC", tmp_path if boot else tmp_path / "nowhere")
    crash(tmp_path / "s")
    if boot:
        where.write_text(boot)
    assert open_verifies(tmp_path / "s", verified)


def test_a_copy_of_a_table_in_use_is_verified(tmp_path: Path, verified: list[Path]) -> None:
    store = open_store(tmp_path / "s")
    shutil.copytree(tmp_path / "s", tmp_path / "copy")
    store.close()
    assert open_verifies(tmp_path / "copy", verified)


def test_garbage_on_any_page_is_refused_or_harmless(tmp_path: Path) -> None:
    store = make_closed_store(tmp_path / "sound", 300)
    store = open_store(tmp_path / "sound")
    expected = state_of(store)
    store.close()
    rng, refused = random.Random(5), 0
    pages = (tmp_path / "sound" / "table.mdb").stat().st_size // PAGE
    for page in range(pages):
        path = tmp_path / f"damaged{page}"
        shutil.copytree(tmp_path / "sound", path)
        with open(path / "table.mdb", "r+b") as file:
            file.seek(page * PAGE)
            file.write(rng.randbytes(PAGE))
        try:
            damaged = open_store(path)
        except StoreDamaged as error:
            refused += 1
            assert "table.mdb" in str(error)
        else:
            assert state_of(damaged) == expected, f"page {page} was not in use"
            damaged.close()
        shutil.rmtree(path)
    assert refused >= pages // 2


@pytest.mark.parametrize("bad_key", [b"middle\0e", b"middme\0g", b"middle\1g"], ids=["type", "name", "separator"])
def test_corrupt_key_that_keeps_its_sort_position_is_detected(bad_key: bytes, tmp_path: Path) -> None:
    """A key that was corrupt before it was put into a block: a read misses the row, so the counter would restart."""
    with crdtsync.open(tmp_path) as node:
        for name in ("first", "middle", "tail"):
            node.gcounter(name).increment(7)
    table, bucket = tmp_path / "table.mdb", prefix(1)

    def corrupt(raw: RAW) -> None:
        raw[ROWS] = {key.replace(bucket + b"middle\0g", bucket + bad_key): value for key, value in raw[ROWS].items()}

    edit(tmp_path, corrupt)
    assert not clean_shutdown.problems(table)
    for when in ("always", "never"):  # the quarantine is persistent
        with crdtsync.open(tmp_path, verify_on_open=when) as node:
            with pytest.raises(RowDamaged):
                _ = node.gcounter("middle").value
            with pytest.raises(RowDamaged):
                node.gcounter("middle").increment()
            assert node.gcounter("first").value == node.gcounter("tail").value == 7


def test_verifier_exception_fails_the_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from lmdb import verify

    make_closed_store(tmp_path)

    def fail(*args: Any, **kwargs: Any) -> None:
        raise IndexError("beyond")

    monkeypatch.setattr("crdtsync.storage.integrity.clean_shutdown.is_intact", lambda table: False)
    monkeypatch.setattr(verify, "verify", fail)
    with pytest.raises(StoreDamaged, match="verifier failed: beyond"):
        open_store(tmp_path, verify_on_open="always")
    open_store(tmp_path).close()


def test_unwritable_state_file_causes_a_verification(
    tmp_path: Path, verified: list[Path], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def full(*args: Any) -> None:
        raise OSError(28, "No space left on device")

    make_closed_store(tmp_path)
    with monkeypatch.context() as patched:
        patched.setattr(clean_shutdown, "open_private", full)
        open_store(tmp_path).close()
    assert "verifies the table" in caplog.text
    assert open_verifies(tmp_path, verified)


def test_verify_on_open_rejects_unknown_values() -> None:
    with pytest.raises(ConfigError, match="unclean, always, never"):
        config(verify_on_open="often").validate()
