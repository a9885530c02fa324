"""The process that is killed: opens the directory, checks what it finds, and goes on with the story.

Shared with its parent is a small mapped file of whole numbers: how many writes have returned, how many row changes that
were, how long it took, what the process is doing.  It outlives the process as the journal's pages do.
"""

from __future__ import annotations

import mmap
import pickle
import sys
import time
from pathlib import Path

import crdtsync
from tests.system.integration.story import Model, tell

SHARED = 32  # bytes of four numbers: writes returned, steps in them, ns spent writing, phase
RETURNED, DONE, SPENT, PHASE = range(4)
STARTING, OPENING, CHECKING, WRITING, WRONG = range(5)


def shared_with(path: Path) -> memoryview[int]:
    """The numbers in a file, each stored at once: `struct.pack_into` writes zeros first, which a kill may leave."""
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

    # A write that was under way may be there or not; anything else is a loss or an invention.
    model.tell_to(returned)
    wrong = model.differences(node)
    if wrong:
        model.tell_to(returned + 1)
        if more := model.differences(node):
            shared[PHASE] = WRONG
            print(f"after {returned} returned writes:", *wrong[:5], "or", *more[:5], sep="\n  ", flush=True)
            return 1
    temporary = model_file.with_suffix(".new")
    temporary.write_bytes(pickle.dumps(model))
    temporary.replace(model_file)

    number, spent, began = model.told, shared[SPENT], time.monotonic_ns()
    shared[RETURNED], shared[PHASE] = number, WRITING
    while True:
        done = tell(node, number)
        number += 1
        shared[RETURNED] = number
        shared[DONE] += done
        shared[SPENT] = spent + time.monotonic_ns() - began


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
