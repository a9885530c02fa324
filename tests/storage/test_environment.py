"""Files and messages depend only on the data, not on heap contents or environment variables."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

import crdtsync
from crdtsync.errors import StoreDamaged
from crdtsync.storage.integrity.check import check
from crdtsync.storage.table.lmdb_file import check_file

pytestmark = pytest.mark.long

# Writes a WAL, a table, a salvaged table, a backup and every frame between two nodes into one directory.
PROGRAM = """
import pathlib, shutil, sys
import crdtsync
from crdtsync.storage.integrity.salvage import salvage
from crdtsync.transport.grpc import GrpcTransport

root = pathlib.Path(sys.argv[1])
frames, encode_frame = [], GrpcTransport.encode_frame
GrpcTransport.encode_frame = lambda self, message: frames.append(encode_frame(self, message)) or frames[-1]
with crdtsync.open(root / "a", listen="127.0.0.1:0") as a:
    for number in range(300):
        a.lwwregister(f"r{number}").set("v" * (number * 37))
        a.orset("s").add("e" * (number * 3))
    a.increment_many([f"c{number}" for number in range(300)])
    with crdtsync.open(root / "b", listen="127.0.0.1:0", join=[a.address]) as b:
        with a.batch():
            a.map("m").pncounter("n").increment()
            a.delete("r7")
        b.wait_for(a.token(), timeout=30)
    a.backup(root / "backup")
    shutil.copytree(root / "a" / "journal", root / "journal")
(root / "frames").write_bytes(b"".join(frames))
salvage(root / "b" / "table.mdb")
"""


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Run PROGRAM with poisoned allocators and a different default LMDB format, and return its output directory."""
    root = tmp_path_factory.mktemp("environment")
    variables = {"MALLOC_PERTURB_": str(0xA5), "PYTHONMALLOC": "debug", "LMDB_DEFAULT_LIB_VERSION": "1"}
    command = [sys.executable, "-c", PROGRAM, str(root)]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return root


def test_no_uninitialised_memory_is_written(written: Path) -> None:
    fills = (0x5A, 0xA5, 0xCD, 0xDD)  # fill bytes of glibc and Python for allocated and freed memory
    files = [path for path in written.rglob("*") if path.is_file()]
    assert {"table.mdb", "table.mdb.damaged", "backup", "frames"} <= {path.name for path in files}
    for path in files:
        content = path.read_bytes()
        assert not [fill for fill in fills if bytes([fill]) * 6 in content], path


@pytest.mark.parametrize("store", ["a", "b"], ids=["created", "salvaged"])
def test_the_environment_does_not_choose_the_table_format(written: Path, store: str) -> None:
    assert (written / store / "table.mdb").read_bytes()[16:24] == bytes.fromhex("dec0efbe 01000000")
    with crdtsync.open(written / store) as node:
        assert node.lwwregister("r2").value == "v" * 74


def test_a_table_in_the_format_of_lmdb_1_opens(tmp_path: Path) -> None:
    """Version 0.1.0 wrote such tables under LMDB_DEFAULT_LIB_VERSION=1."""
    real_open = lmdb.open
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lmdb, "open", lambda path, **options: real_open(path, **options | {"lib_version": 1}))
        with crdtsync.open(tmp_path) as node:
            node.orset("s").update(range(1000))
    table = tmp_path / "table.mdb"
    assert table.read_bytes()[24:32] == bytes.fromhex("dec0efbe 03000000")
    for extra in (1000, 1001):
        with crdtsync.open(tmp_path, verify_on_open="always") as node:
            assert node.orset("s").value == set(range(extra))
            node.orset("s").add(extra)
    assert not check(tmp_path).problems
    os.truncate(table, table.stat().st_size // 2)
    with pytest.raises(StoreDamaged, match="where its pages need"):
        check_file(str(table))
