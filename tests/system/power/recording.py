"""Runs a process under the recorder, and reads back its writes, syncs, renames and removals in order."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import Any, NamedTuple

ROOT = Path(__file__).parents[3]
SOURCE = Path(__file__).with_name("recorder.c")
HEADER = Struct("<IIQQ")
WRITE, WRITE_THROUGH, TRUNCATE, SYNC_BEGIN, SYNC_END, CREATE, RENAME, UNLINK, MKDIR = range(1, 10)

NOTES, STORE, COUNT_KEY = "notes", "store", "done"  # progress file, store directory, key of the write count
NOTE = Struct("<QQ")  # acknowledged writes, durable writes

# Small segments and frequent checkpoints, so that a short recording has many of both. The WAL is not mapped, because
# stores to memory cannot be recorded. The disk treats both alike: bytes that may be lost until they are synced.
SETTINGS: dict[str, Any] = {
    "journal_mapped": False,
    "checkpoint_interval": 0.02,
    "segment_bytes": 128 * 1024,
    "cluster": {"value_bytes_max": 16 * 1024, "batch_bytes_max": 64 * 1024, "part_bytes_max": 128 * 1024},
}


class Step(NamedTuple):
    """One operation of the process on a file below the root."""

    kind: int
    path: str  # relative to the root; "" is the root itself
    offset: int  # write offset, size of a truncation, or number of a sync
    data: bytes  # bytes written, or the new path of a rename


def build(directory: Path) -> Path:
    """Compile the recorder."""
    library = directory / "recorder.so"
    compiler = os.environ.get("CC", "cc")
    subprocess.run([compiler, "-O1", "-shared", "-fPIC", "-o", library, SOURCE, "-ldl"], check=True)
    return library


def record(library: Path, root: Path, log: Path, *arguments: str, timeout: float) -> None:
    """Run `python -m tests.system.power.worker ROOT arguments...` to completion under the recorder."""
    root.mkdir()
    environment = os.environ | {
        "LD_PRELOAD": str(library), "RECORDER_ROOT": str(root.resolve()), "RECORDER_LOG": str(log),
    }  # fmt: skip
    command = [sys.executable, "-m", "tests.system.power.worker", str(root.resolve()), *arguments]
    subprocess.run(command, cwd=ROOT, env=environment, check=True, timeout=timeout)


def steps(log: Path) -> Iterator[Step]:
    """Yield the recorded steps."""
    with log.open("rb") as file:
        while head := file.read(HEADER.size):
            kind, path_size, offset, data_size = HEADER.unpack(head)
            path = file.read(path_size).decode()
            # A truncation or a sync has no data, so its `data_size` is 0.
            yield Step(kind, path, offset, file.read(data_size))
