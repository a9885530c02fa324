"""Value types for exchanging rows: a single row, the packed rows of a chunk, a delta, and results."""

from __future__ import annotations

import msgspec

Row = tuple[bytes, bytes]  # (row key, encoded row), both with local actor indexes


class PackedRows(msgspec.Struct, frozen=True):
    """The rows of one chunk as columns of bytes, with the chunk's own actor table.

    Actor references inside `keys` (counter cells), `images` (encoded rows) and `records` are indexes into `actors`.
    """

    actors: tuple[int, ...]  # 64-bit actor ids, ascending
    count: int
    keys: bytes
    images: bytes
    records: bytes = b""  # packed records, only in a snapshot: see native/record_chunks.pxi
    record_rows: int = 0  # the rows that they stand for, which `count` does not include

    def size(self) -> int:
        """Return the size in bytes of the columns and the actor table."""
        return len(self.keys) + len(self.images) + len(self.records) + 8 * len(self.actors)


NO_ROWS = PackedRows(actors=(), count=0, keys=b"", images=b"")


class Delta(msgspec.Struct, frozen=True):
    """A delta: the rows that a replica lacks, and the sender's version vectors, all read from one consistent state.

    Version vectors are {actor id: seq}.
    """

    parts: list[PackedRows]
    target: dict[int, int]  # the sender's complete version vector
    floor: dict[int, int]  # the sender's GC horizon
    stamp_floor: int
    synced: dict[int, int]


class ApplyResult(msgspec.Struct):
    """The result of applying a delta."""

    rows: int = 0  # rows that changed
    conflicts: int = 0  # LWW registers where neither side had seen the other's write
    rescued: int = 0  # rows that a full resync discarded and saved to a rescue file


class GcResult(msgspec.Struct):
    """The result of one garbage collection pass, with the reasons why tombstones remain."""

    rows: int = 0  # tombstones removed by this pass
    waiting: int = 0  # tombstones that wait for a member's heartbeat
    future: int = 0  # deleted registers whose timestamp is not yet in the past
