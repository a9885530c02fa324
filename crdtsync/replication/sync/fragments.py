"""Fragmentation of oversized chunks. The receiver reassembles a chunk before it decodes any row.

All concurrent values of a multi-value register form one row, so a row can exceed the chunk limit. The encoded rows of
such a chunk are sent first, as fragments, and a final message carries the keys. The row cannot be split by value
instead, because merging its values one at a time gives a different result.
"""

from __future__ import annotations

from crdtsync.config import Config
from crdtsync.errors import BadTransfer
from crdtsync.rows.packed import NO_ROWS, PackedRows


def fragment(rows: PackedRows, settings: Config) -> list[PackedRows]:
    """Return `[rows]`, or fragments of `part_bytes` if the rows exceed `cluster.part_bytes_max`."""
    limit = settings.cluster.part_bytes_max
    if rows.size() <= limit:
        return [rows]
    images, size = rows.images, min(settings.part_bytes, limit)
    ahead = [PackedRows((), 0, b"", images[at : at + size]) for at in range(0, len(images), size)]
    return [*ahead, PackedRows(rows.actors, rows.count, rows.keys, b"")]


def is_fragment(rows: PackedRows) -> bool:
    """Return whether this is a fragment: bytes of encoded rows whose keys follow in a later message."""
    return rows.count == 0 and bool(rows.images)


def fragment_bytes_max(settings: Config) -> int:
    """Return the reassembly limit in bytes: a row with one value per member, plus the rest of its chunk."""
    return settings.members_max * settings.cluster.value_bytes_max + settings.cluster.part_bytes_max


class FragmentBuffer:
    """An in-memory buffer of fragments that are waiting for their keys."""

    def __init__(self) -> None:
        self.bytes = 0
        self._images: list[bytes] = []

    def take(self, rows: PackedRows, bytes_max: int) -> PackedRows:
        """Return the complete rows, or none if more fragments follow. Raises BadTransfer above `bytes_max`."""
        if is_fragment(rows):
            self.bytes += len(rows.images)
            if self.bytes > bytes_max:
                raise BadTransfer(f"A fragmented chunk has more than {bytes_max} bytes.")
            self._images.append(rows.images)
            return NO_ROWS
        if not self._images:
            return rows
        if not rows.count:
            raise BadTransfer("A fragmented chunk ends without its rows.")
        images = b"".join([*self._images, rows.images])
        self._images, self.bytes = [], 0
        return PackedRows(rows.actors, rows.count, rows.keys, images, rows.records, rows.record_rows)
