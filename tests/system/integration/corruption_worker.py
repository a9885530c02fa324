"""Writes the store that gets corrupted: applies `count` writes of the workload, syncs, prints a token and waits.

It shuts down gracefully when stdin closes, unless it is killed first.
"""

from __future__ import annotations

import sys

import crdtsync
from tests.system.integration.workload import apply_write


def main(directory: str, join: str, count: str) -> int:
    with crdtsync.open(
        directory, listen="127.0.0.1:0", join=[join], checkpoint_interval=0.2, segment_bytes=8 * 1024 * 1024
    ) as node:
        for number in range(int(count)):
            apply_write(node, number)
        node.sync()
        print(node.token(), flush=True)
        sys.stdin.read()
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
