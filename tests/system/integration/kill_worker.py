"""The process that gets killed: it opens the store, verifies its contents and continues the workload.

It shares a small memory-mapped file of integers with its parent: the number of acknowledged writes, their row changes,
the time spent and the current phase. Like the pages of the WAL, the file survives the kill.
"""

from __future__ import annotations

import mmap
import pickle
import sys
import time
from pathlib import Path

import crdtsync
from tests.system.integration.workload import Model, apply_write

SHARED = 32  # bytes, for four integers: acknowledged writes, their steps, ns spent writing, phase
RETURNED, DONE, SPENT, PHASE = range(4)
STARTING, OPENING, CHECKING, WRITING, WRONG = range(5)


def shared_with(path: Path) -> memoryview[int]:
    """Map a file as integers that are stored atomically. `struct.pack_into` zeroes first, which a kill can expose."""
    with path.open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), SHARED)).cast("Q")


def main(directory: str, shared_path: str, join: str) -> int:
    shared = shared_with(Path(shared_path))
    returned = shared[RETURNED]
    model_file = Path(shared_path).with_suffix(".model")
    model = pickle.loads(model_file.read_bytes()) if model_file.exists() else Model()

    shared[PHASE] = OPENING
    node = crdtsync.open(
        directory, listen="127.0.0.1:0", join=[join], checkpoint_interval=0.05, segment_bytes=8 * 1024 * 1024
    )
    shared[PHASE] = CHECKING

    # The write in flight may or may not be present. Any other difference is lost or phantom data.
    model.advance_to(returned)
    wrong = model.differences(node)
    if wrong:
        model.advance_to(returned + 1)
        if more := model.differences(node):
            shared[PHASE] = WRONG
            print(f"after {returned} acknowledged writes:", *wrong[:5], "or", *more[:5], sep="\n  ", flush=True)
            return 1
    temporary = model_file.with_suffix(".new")
    temporary.write_bytes(pickle.dumps(model))
    temporary.replace(model_file)

    number, spent, began = model.applied, shared[SPENT], time.monotonic_ns()
    shared[RETURNED], shared[PHASE] = number, WRITING
    while True:
        done = apply_write(node, number)
        number += 1
        shared[RETURNED] = number
        shared[DONE] += done
        shared[SPENT] = spent + time.monotonic_ns() - began


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
