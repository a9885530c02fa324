"""The bare disk: an upper bound for any system that syncs every write."""

from __future__ import annotations

import os
import platform
from collections.abc import Callable
from pathlib import Path

from crdtsync.devtools.bench.adapters.base import Adapter

BLOCK = 4096  # bytes
BLOCKS = 4096  # blocks preallocated in the file


class Fdatasync(Adapter):
    """A 4 KiB write to a preallocated file, followed by fdatasync."""

    title = "bare fdatasync of 4 KiB"
    semantics = "none: bytes in a file"
    durability = "synced before a call returns"
    keeps = "disk"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.file = os.open(directory / "bare", os.O_RDWR | os.O_CREAT, 0o600)
        os.write(self.file, bytes(BLOCK * BLOCKS))
        os.fsync(self.file)
        self.count = 0

    @classmethod
    def version(cls) -> str:
        """Return the kernel's version."""
        return platform.release()

    def committer(self, thread: int) -> Callable[[int], None]:
        """Return a function that writes and syncs one block, whatever the number of writes."""
        block = bytes(range(256)) * (BLOCK // 256)

        def commit(writes: int) -> None:
            os.pwrite(self.file, block, BLOCK * (self.count % BLOCKS))
            os.fdatasync(self.file)
            self.count += writes

        return commit

    def committed(self) -> int:
        """Return the number of writes as counted in memory. The file holds no count."""
        return self.count

    def close(self) -> None:
        """Close the file."""
        os.close(self.file)
