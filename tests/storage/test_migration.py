"""A store of any earlier format is converted to blocks when it opens, wherever an earlier attempt was killed."""

from __future__ import annotations

import json
import random
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import lmdb
import pytest

import crdtsync
from crdtsync.errors import StoreDamaged, TableFailed
from crdtsync.storage.compaction import compact_directory
from crdtsync.storage.integrity import clean_shutdown
from crdtsync.storage.integrity.check import check
from crdtsync.storage.integrity.salvage import salvage
from crdtsync.storage.table import migration
from crdtsync.storage.table.blocks import PACKED
from crdtsync.storage.table.encoding import LOG, ROWS
from crdtsync.storage.table.kv import Changes
from crdtsync.storage.table.lmdb_file import cut_unused_end, open_environment
from crdtsync.storage.table.lmdb_kv import LmdbMap, existing
from tests.platforms.marks import needs
from tests.storage.golden import SETTINGS, describe
from tests.storage.helpers import open_store
from tests.storage.test_golden import STORES, normalized, unpacked
from tests.system.integration.released import Released, ReleasedError, unpack_release

EARLIER = [path for path in STORES if path.name < "storage-v2"]
Content = dict[str, list[tuple[bytes, bytes]]]
# Reports each commit of the conversion as it begins.
CONVERT = """
import sys
from crdtsync.storage.table import lmdb_kv, migration
move = migration.move_some
migration.STEP_ENTRIES = 200
migration.move_some = lambda *arguments: print(flush=True) or move(*arguments)
lmdb_kv.LmdbMap(sys.argv[1], 1 << 26, upgrade=True).close()
"""


class Stopped(BaseException):
    """Stands for a kill."""


def open_until(path: Path, commits: int) -> bool:
    """Open a store, but stop its conversion after that many small commits. Return whether it was stopped."""
    move, calls = migration.move_some, count()

    def move_or_stop(*arguments: Any) -> bool:
        if next(calls) == commits:
            raise Stopped
        return move(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(migration, "STEP_ENTRIES", 7)
        patch.setattr(migration, "move_some", move_or_stop)
        try:
            open_store(path, seed=3, **SETTINGS).close()
        except Stopped:
            return True
    return False


def names_in(table: Path) -> set[str]:
    with closing(open_environment(str(table), 1 << 26)) as env:
        return set(existing(env))


def assert_opens_as(path: Path, source: Path) -> None:
    with closing(open_store(path, seed=3, **SETTINGS)) as store:
        assert normalized(describe(store)) == normalized(json.loads((source / "expected.json").read_text()))
    assert check(path).ok
    assert names_in(path / "table.mdb") & {*PACKED, *PACKED.values()} == set(PACKED.values())


@pytest.mark.parametrize(
    "source",
    [*(pytest.param(path, marks=pytest.mark.long) for path in EARLIER[:-2]), *EARLIER[-2:]],
    ids=lambda path: path.name,
)
def test_a_conversion_resumes_after_any_commit(source: Path, tmp_path: Path) -> None:
    figures = check(unpacked(source, tmp_path / "first")).figures
    for commits in count():
        path = unpacked(source, tmp_path / str(commits))
        if not open_until(path, commits):
            break
        before = (path / "table.mdb").read_bytes()
        report = check(path)
        assert report.ok and report.figures == figures, report.lines()
        assert (path / "table.mdb").read_bytes() == before
        assert_opens_as(path, source)
    assert commits >= 4


@pytest.mark.parametrize("commits", [1, 2, 4])
def test_a_partly_converted_table_is_salvaged_completely(commits: int, tmp_path: Path) -> None:
    path = unpacked(EARLIER[-1], tmp_path)
    assert open_until(path, commits)
    result = salvage(path / "table.mdb")
    assert result.rows and not (result.quarantined or result.unknown)
    assert_opens_as(path, EARLIER[-1])


def test_an_earlier_format_is_not_converted_or_written_without_its_marker(tmp_path: Path) -> None:
    path = unpacked(EARLIER[-1], tmp_path)
    compact_directory(path)
    with closing(LmdbMap(path / "table.mdb", 1 << 26)) as table, pytest.raises(TableFailed, match="earlier format"):
        table.commit(Changes())
    assert names_in(path / "table.mdb").isdisjoint(PACKED.values()) and "format 1.5" in (path / "CRDTSYNC").read_text()


@pytest.mark.parametrize("place", [0, 3, -2, -1], ids=["bucket high", "bucket low", "name", "last byte"])
@pytest.mark.parametrize("row", [0, 5, -1])
def test_a_corrupt_key_stops_the_upgrade(tmp_path: Path, row: int, place: int) -> None:
    path = unpacked(EARLIER[-1], tmp_path)
    with closing(open_environment(str(path / "table.mdb"), 1 << 26)) as env:
        database = env.open_db(ROWS.encode())
        with env.begin(database, write=True) as txn:
            key, value = list(txn.cursor())[row]
            wrong = bytearray(key)
            wrong[place] ^= 0x40
            assert txn.delete(key) and txn.put(bytes(wrong), value, overwrite=False)
    for _ in range(2):
        with pytest.raises(StoreDamaged, match=r"the key of the row .* is corrupt.*accept_damage"):
            open_store(path, seed=3, **SETTINGS, verify_on_open="never")
    assert ROWS in names_in(path / "table.mdb")
    with closing(open_store(path, seed=3, **SETTINGS, accept_damage=True)) as store:
        assert store.counters["tables_salvaged"]


def test_check_leaves_an_earlier_format_as_it_is(tmp_path: Path) -> None:
    path = unpacked(EARLIER[-1], tmp_path)
    before = [(path / name).read_bytes() for name in ("CRDTSYNC", "table.mdb")]
    assert check(path).ok
    assert [(path / name).read_bytes() for name in ("CRDTSYNC", "table.mdb")] == before


@pytest.mark.long
def test_the_first_release_refuses_a_partly_converted_store(tmp_path: Path) -> None:
    (tmp_path / "release").mkdir()
    source = next(path for path in EARLIER if path.name == "storage-v1.4")
    path, released = unpacked(source, tmp_path), Released(unpack_release(tmp_path / "release", "0.1.0"))
    assert open_until(path, 1)
    try:
        with pytest.raises(ReleasedError, match="UnsupportedFormat"):
            released(f"crdtsync.open({str(path)!r}, accept_damage=True)")
    finally:
        released.stop()
    assert_opens_as(path, source)


FILL = """[
    (
        b.lwwregister("k" * 250 + str(n)).set("v" * 10**n), b.map("m" * 250).lwwregister("f" * (238 + n)).set(n),
        b.orset("s").add("e" * 600 + str(n)), b.gcounter(f"c{n}").increment(n + 1), n % 2 and b.delete(f"c{n - 1}"),
    )
    for b in map(node.bucket, "abcdefgh") for n in range(6)
] and None"""
READ = """{
    name: [[key, kind, sorted(value) if key == "s" else value] for key, kind, value in node.bucket(name).items()]
    for name in "abcdefgh"
}"""


@needs("old releases")
def test_a_store_that_the_first_release_left_unclosed_keeps_every_value(tmp_path: Path) -> None:
    (tmp_path / "release").mkdir()
    released, fill = Released(unpack_release(tmp_path / "release", "0.1.0")), " ".join(FILL.split())
    try:
        released.open(tmp_path / "s")
        released(fill)
        released("node.close()")
        released.open(tmp_path / "s")
        released(fill.replace("abcdefgh", "ab"))
        expected = released(" ".join(READ.split()))
    finally:
        released.stop()
    assert all(len(items) == 11 for items in expected.values())
    for _ in range(2):
        assert check(tmp_path / "s").ok
        with crdtsync.open(tmp_path / "s") as node:
            assert eval(READ, {"node": node}) == expected


@needs("rlimits")
def test_a_conversion_that_cannot_write_says_so_and_continues_later(tmp_path: Path) -> None:
    content = write_unpacked(tmp_path / "m", 300)
    size = (tmp_path / "m").stat().st_size
    limit = f"import resource; resource.setrlimit(resource.RLIMIT_FSIZE, ({size}, {size}))"
    failed = subprocess.run([sys.executable, "-B", "-c", limit + CONVERT, tmp_path / "m"], capture_output=True)
    assert b"The conversion of the row table has stopped" in failed.stderr
    assert content_of(tmp_path / "m", upgrade=True) == content


def write_unpacked(table: Path, rows: int, large: int = 9000) -> Content:
    """Write a table as format 1 did, with some long keys and large values."""
    keys = [b"key %07d" % n + b"k" * 500 * (n % 97 == 0) for n in range(rows)]
    content = {
        ROWS: [(key, key[:11] * 4 + bytes(large * (n % 499 == 0))) for n, key in enumerate(keys)],
        LOG: [(n.to_bytes(16), key) for n, key in enumerate(keys)],
    }
    with closing(open_environment(str(table), 1 << 30)) as env:
        for name, pairs in content.items():
            database = env.open_db(name.encode())
            with env.begin(write=True) as txn:
                txn.cursor(database).putmulti(pairs, append=True)
    cut_unused_end(str(table))
    return content


def content_of(table: Path, upgrade: bool) -> Content:
    with closing(LmdbMap(table, 1 << 20, upgrade)) as held, closing(held.snapshot()) as snapshot:
        return {name: list(snapshot.range(name, b"")) for name in PACKED}


@pytest.mark.long
def test_a_conversion_survives_being_killed_again_and_again(tmp_path: Path) -> None:
    content, table = write_unpacked(tmp_path / "old", 4000), tmp_path / "table.mdb"
    for rng in map(random.Random, range(25)):
        shutil.copy(tmp_path / "old", table)
        for _ in range(4):
            with subprocess.Popen([sys.executable, "-c", CONVERT, table], stdout=subprocess.PIPE) as process:
                assert process.stdout is not None
                for _ in range(rng.randint(1, 9)):
                    process.stdout.readline()
                sum(range(rng.randrange(100_000)))  # varies the point within the commit
                process.kill()
            assert process.returncode in (0, -signal.SIGKILL)
            assert not clean_shutdown.problems(table)
            assert content_of(table, upgrade=False) == content
        assert content_of(table, upgrade=True) == content
        assert names_in(table) == set(PACKED.values())


def test_a_conversion_reuses_the_pages_that_it_frees(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(migration, "STEP_ENTRIES", 1000)
    content = write_unpacked(tmp_path / "m", 20_000, large=0)
    size = (tmp_path / "m").stat().st_size
    assert content_of(tmp_path / "m", upgrade=True) == content
    assert (tmp_path / "m").stat().st_size < 1.15 * size


@pytest.mark.parametrize("step", [7, 100, 100_000])
def test_keys_out_of_order_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: int) -> None:
    monkeypatch.setattr(migration, "STEP_ENTRIES", step)
    table = tmp_path / "m"
    write_unpacked(table, 300)
    table.write_bytes(table.read_bytes().replace(b"key 0000100", b"key 0000000"))
    with pytest.raises(StoreDamaged, match=r"out of order.*accept_damage") as caught:
        LmdbMap(table, 1 << 26, upgrade=True)
    assert isinstance(caught.value.__cause__, lmdb.Error)
    assert len(content_of(table, upgrade=False)[ROWS]) == 300
