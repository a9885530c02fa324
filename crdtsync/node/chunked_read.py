"""A large object read slice by slice, between which others may write, and yet of one state.

What they have changed meanwhile is read again in the end, the last of it under one hold of the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from typing import TYPE_CHECKING

from crdtsync.kernels import row_dead
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.bulk import SCAN_SLICE
from crdtsync.storage.util.timeslice import in_order

if TYPE_CHECKING:
    from crdtsync.node.notifier import Hub
    from crdtsync.storage.store import Store


def read_large(
    store: Store, hub: Hub, name: str, head: bytes, whole: bool, cancelled: Callable[[], bool] = bool
) -> list[Row] | None:
    """The rows of an object that has many; see Reading.  Returns None if `cancelled()` turns true meanwhile."""
    reading, key = Reading(name, head, whole), head[: head.index(0) + 1]
    try:
        hub.subscribe(key, reading.note)
        while True:
            with store.lock:
                if cancelled():
                    return None
                if reading.read_on(store.bucket(name)):
                    break
            store.let_others_in()
    finally:
        hub.unsubscribe(key, reading.note)
    return reading.rows()


class Reading:
    """The rows of one object.  `read_on` is called until it is done, and `note` with all that changes meanwhile."""

    def __init__(self, name: str, prefix: bytes, whole: bool) -> None:
        """Without `whole` it ends with the first live row, and `rows` has no other that is."""
        self._name, self._prefix, self._whole = name, prefix, whole
        self._begin(None)

    def _begin(self, bucket: Bucket | None) -> None:
        self._bucket = bucket
        self._start: bytes | None = b""  # of the next slice
        self._rows: list[Row] = []
        self._changed: dict[bytes, None] = {}  # keys of rows to be read again
        self._again: dict[bytes, bytes | None] = {}  # what these were then
        self._most = SCAN_SLICE  # of them that are read under one hold of the lock

    def note(self, bucket: str, changed: Iterable[bytes], local: bool) -> None:
        """Rows have changed; under the store's lock."""
        if bucket == self._name:
            self._changed.update(dict.fromkeys(key for key in changed if key.startswith(self._prefix)))

    def read_on(self, bucket: Bucket | None) -> bool:
        """Read a slice more of it, under the store's lock; whether that was the last."""
        if bucket is not self._bucket:  # at the beginning, or a long transfer has put another one in its place
            self._begin(bucket)
        if bucket is None:
            return True
        if self._start is not None:
            rows, self._start = bucket.stretch(self._prefix, self._start, SCAN_SLICE)
            if self._whole:
                self._rows += rows
            elif live := [row for row in rows if not row_dead(row[1])]:
                self._rows = live[:1]
                return True
        if self._start is None:
            for key in list(islice(self._changed, self._most)):
                self._again[key] = bucket.get(key)
                del self._changed[key]
            self._most *= 2  # so that it ends, however fast others write
        return self._start is None and not self._changed

    def rows(self) -> list[Row]:
        """What has been read, in order, dead ones among them."""
        if not self._again:
            return self._rows
        rows = [row for row in self._rows if row[0] not in self._again]
        return in_order(rows + [(key, image) for key, image in self._again.items() if image is not None])
