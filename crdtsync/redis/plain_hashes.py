"""Knows which large hashes have only registers in their fields.

Finding all objects in a field, such as a counter beside its register, takes a range scan. In a key that is too large
for the store's object cache, that costs ten times the lookup of one row. In a *plain* hash, the register is all there
is.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from crdtsync.kernels import keys_named, row_dead
from crdtsync.redis._native import other_rows
from crdtsync.rows.keys import MAP, name_of

if TYPE_CHECKING:
    from crdtsync.storage.bucket import Bucket
    from crdtsync.storage.store import Store

HASHES_MAX = 1024  # of one bucket
ROWS_AT_ONCE = 200  # that each use of a hash examines, until all are known
UNUSED_ROWS_MAX = 100_000  # after so many changed rows without a use, stop listening, which slows down writes


@dataclass(slots=True)
class Examined:
    start: bytes | None = b""  # of the rows that have yet to be examined; None if there are none
    is_plain: bool = True


class PlainHashes:
    """Follows one bucket's committed changes, from all writers and nodes. Every call needs the store's lock."""

    def __init__(self, store: Store, name: str) -> None:
        self._store, self._name = store, name
        self._bucket: Bucket | None = None
        self._hashes: dict[bytes, Examined] = {}  # by name
        self._unused_rows = 0

    def is_plain(self, bucket: Bucket, head: bytes) -> bool:
        """Return True only if a key is large, and no field of it holds anything but a register."""
        if bucket is not self._bucket:  # a snapshot transfer has replaced it
            self.clear()
            self._bucket = bucket
        known = self._hashes.get(head[:-1])
        if known is None:
            if bucket.objects.scan(bucket, head, b"", 0) is not None:
                return False
            known = self._add(head[:-1])
        self._unused_rows = 0
        if known.is_plain and known.start is not None:
            rows, known.start = bucket.scan_page(head + MAP, known.start, ROWS_AT_ONCE, skip_damaged=True)
            known.is_plain = not other_rows(rowkey for rowkey, image in rows if not row_dead(image))
        return known.is_plain and known.start is None and not bucket.damaged

    def _add(self, name: bytes) -> Examined:
        if len(self._hashes) >= HASHES_MAX:
            self.clear()
        if not self._hashes:
            self._store.core.on_change.append(self._note)
        return self._hashes.setdefault(name, Examined())

    def clear(self) -> None:
        """Forget everything, and stop listening."""
        if self._hashes:
            self._hashes.clear()
            self._store.core.on_change.remove(self._note)

    def _note(self, bucket: str, rowkeys: Sequence[bytes], is_local: bool) -> None:
        others = other_rows(rowkeys) if bucket == self._name else []
        for at in keys_named(others, self._hashes):
            if known := self._hashes.get(name_of(others[at])):
                known.is_plain = False
        self._unused_rows += len(rowkeys)
        if self._unused_rows > UNUSED_ROWS_MAX:
            self.clear()
