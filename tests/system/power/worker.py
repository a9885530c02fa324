"""The recorded process: runs the workload of writes of every type, and notes which writes were acknowledged.

The notes go to the file `notes` in the recorded directory, so that they are ordered with the store's I/O. Each has 16
bytes: the number of acknowledged writes and the number of durable ones.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import crdtsync
from tests.system.integration.workload import apply_step, steps
from tests.system.power.recording import COUNT_KEY, NOTE, NOTES, SETTINGS, STORE

OPENS = 2  # the store is opened more than once, because recovery also writes
COMPACT_EVERY = 70  # writes


def main(root: str, durability: str, writes: str, sync_every: str) -> int:
    notes = os.open(Path(root) / NOTES, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    applied, durable = 0, 0
    for _ in range(OPENS):
        with crdtsync.open(Path(root) / STORE, durability=durability, **SETTINGS) as node:
            for number in range(applied, applied + int(writes) // OPENS):
                if (number + 1) % COMPACT_EVERY == 0:
                    node.compact()
                applied = number + 1
                sync = applied % int(sync_every) == 1  # a synced batch, besides the calls of `sync` below
                write(node, number, sync)
                if sync or durability == "each":
                    durable = applied
                elif applied % int(sync_every) == 0:
                    node.sync()
                    durable = applied
                os.write(notes, NOTE.pack(applied, durable))
        durable = applied  # a graceful close makes everything durable
        os.write(notes, NOTE.pack(applied, durable))
    return 0


def write(node: crdtsync.Node, number: int, sync: bool) -> None:
    """Apply write `number` of the workload and update the write count, in one batch."""
    with node.batch(sync=sync):
        for part in steps(number):
            apply_step(node, *part)
        node.lwwregister(COUNT_KEY).set(number + 1)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
