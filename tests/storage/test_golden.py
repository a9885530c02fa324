"""Stores written in every released format version open with their contents intact."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest

from crdtsync.errors import TokenTooOld
from crdtsync.storage.integrity.check import check
from tests.archives import unpack
from tests.platforms.marks import needs
from tests.storage.golden import GOLDEN, SETTINGS, describe, make
from tests.storage.helpers import add, check_invariants, open_store
from tests.storage.test_deletion_log import changed_heads
from tests.system.integration.released import Released, ReleasedError, unpack_release

STORES = sorted(path for path in GOLDEN.parent.glob("storage-v*") if path.is_dir())


def unpacked(source: Path, target: Path) -> Path:
    with tarfile.open(source / "store.tar.gz") as archive:
        unpack(archive, target)
    return target / "store"


def normalized(description: dict) -> dict:  # type: ignore[type-arg]
    """Return the description in JSON form, without the incarnation, which changes on every open."""
    return {key: value for key, value in json.loads(json.dumps(description)).items() if key != "start"}


def test_there_is_a_golden_store_of_this_version() -> None:
    versions = ["1", *(f"1.{minor}" for minor in range(1, 6)), "2", "3"]
    assert [path.name for path in STORES] == [f"storage-v{version}" for version in versions]
    assert STORES[-1] == GOLDEN


@pytest.mark.parametrize("source", STORES, ids=lambda path: path.name)
def test_golden_stores_open(source: Path, tmp_path: Path) -> None:
    path = unpacked(source, tmp_path)
    expected = json.loads((source / "expected.json").read_text())
    report = check(path)
    assert report.ok, report.lines()
    assert report.figures["journal_records"] > 0 and "torn" in " ".join(report.notes)
    store = open_store(path, seed=3, **SETTINGS)
    assert normalized(describe(store)) == normalized(expected)
    assert store.identity.start > expected["start"]
    for name in store.buckets.names():
        check_invariants(store, name)
    store.transact("default", lambda txn: add(txn, "s", "written by a later version"))
    store.close()
    assert check(path).ok
    store = open_store(path, seed=4, **SETTINGS)
    assert normalized(describe(store)).get("requests") == expected.get("requests")
    store.close()


@needs("old releases")
def test_the_first_release_refuses_this_format_and_leaves_it_intact(tmp_path: Path) -> None:
    (tmp_path / "release").mkdir()
    path, released = unpacked(GOLDEN, tmp_path), Released(unpack_release(tmp_path / "release", "0.1.0"))
    try:
        for _ in ("after a crash", "after a clean close"):
            with pytest.raises(ReleasedError, match="UnsupportedFormat"):
                released(f"crdtsync.open({str(path)!r})")
            open_store(path, seed=3, **SETTINGS).close()
    finally:
        released.stop()
    assert check(path).ok


@pytest.mark.parametrize("source", STORES, ids=lambda path: path.name)
def test_only_stores_with_a_deletion_log_report_collected_deletions(source: Path, tmp_path: Path) -> None:
    store = open_store(unpacked(source, tmp_path), seed=3, **SETTINGS)
    if source.name >= "storage-v1.5":
        assert changed_heads(store, {}) >= {b"gone\0l", b"s\0o"}
    else:
        with pytest.raises(TokenTooOld):
            changed_heads(store, {})
        assert b"s\0o" in changed_heads(store, store.buckets.floor("default"))
    store.close()


def test_golden_store_can_be_regenerated(tmp_path: Path) -> None:
    make(tmp_path / "made")
    made = json.loads((tmp_path / "made" / "expected.json").read_text())
    assert normalized(made) == normalized(json.loads((GOLDEN / "expected.json").read_text()))
