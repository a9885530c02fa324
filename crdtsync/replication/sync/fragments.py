"""What is too large for a part travels in pieces, which a receiver puts together before it looks at any row.

All values that members have set at the same time in one mvregister are one row, so a row may be larger than a part.
Such a part's column of images goes ahead, in parts that hold nothing else; the part that ends them names the rows.
The row is not taken apart by its values instead: merged one by one into what is here, they would not give the same.
"""

from __future__ import annotations

from crdtsync.config import Config
from crdtsync.errors import BadTransfer
from crdtsync.rows.packed import NO_ROWS, PackedRows


def cut(rows: PackedRows, settings: Config) -> list[PackedRows]:
    """The rows as they are, or pieces of `part_bytes` when they are more than `cluster.part_bytes_max`."""
    most = settings.cluster.part_bytes_max
    if rows.size() <= most:
        return [rows]
    images, size = rows.images, min(settings.part_bytes, most)
    ahead = [PackedRows((), 0, b"", images[at : at + size]) for at in range(0, len(images), size)]
    return [*ahead, PackedRows(rows.actors, rows.count, rows.keys, b"")]


def is_piece(rows: PackedRows) -> bool:
    """Whether these are images of rows that a later part names."""
    return rows.count == 0 and bool(rows.images)


def pieces_bytes_max(settings: Config) -> int:
    """Bytes that may wait for the part that ends them: a value of every member in one row, and what shares its part."""
    return settings.members_max * settings.cluster.value_bytes_max + settings.cluster.part_bytes_max


class Pieces:
    """Images that have come ahead of their rows, in memory."""

    def __init__(self) -> None:
        self.bytes = 0
        self._images: list[bytes] = []

    def take(self, rows: PackedRows, bytes_max: int) -> PackedRows:
        """The rows of a part, whole; none while more of them is to come.  Raises BadTransfer beyond `bytes_max`."""
        if is_piece(rows):
            self.bytes += len(rows.images)
            if self.bytes > bytes_max:
                raise BadTransfer(f"A part in pieces of more than {bytes_max} bytes.")
            self._images.append(rows.images)
            return NO_ROWS
        if not self._images:
            return rows
        if not rows.count:
            raise BadTransfer("Pieces of a part end without its rows.")
        images = b"".join([*self._images, rows.images])
        self._images, self.bytes = [], 0
        return PackedRows(rows.actors, rows.count, rows.keys, images)
