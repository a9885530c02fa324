"""A consistent read of a large object that releases the store lock between slices.

Rows that change during the scan are read again at the end, the last of them under a single hold of the lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from typing import TYPE_CHECKING

from crdtsync.kernels import row_dead
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.bulk import SCAN_SLICE
from crdtsync.storage.util.timeslice import sort_by_key

if TYPE_CHECKING:
    from crdtsync.node.notifier import ChangeNotifier
    from crdtsync.storage.store import Store


def read_large(
    store: Store, notifier: ChangeNotifier, name: str, head: bytes, all_rows: bool, cancelled: Callable[[], bool] = bool
) -> list[Row] | None:
    """Return the rows of a large object (see `ChunkedRead`), or None if `cancelled()` becomes true meanwhile."""
    with store.lock:
        bucket = store.buckets.get(name)
        all_rows = all_rows or (bucket is not None and bucket.deadlines.lists_part_of(head))
    reading, key = ChunkedRead(name, head, all_rows), head[: head.index(0) + 1]
    try:
        notifier.subscribe(key, reading.note)
        while True:
            with store.lock:
                if cancelled():
                    return None
                if reading.step(store.buckets.get(name)):
                    break
            store.core.let_others_in()
    finally:
        notifier.unsubscribe(key, reading.note)
    rows = reading.rows()
    with store.lock:
        bucket = store.buckets.get(name)
        return rows if bucket is None else bucket.deadlines.without_listed(head, rows)


class ChunkedRead:
    """The state of one read. Call `step` until it returns True, and `note` for every change meanwhile."""

    def __init__(self, name: str, prefix: bytes, all_rows: bool) -> None:
        """If `all_rows` is false, stop at the first live row; `rows` then has no other live row."""
        self._name, self._prefix, self._all_rows = name, prefix, all_rows
        self._begin(None)

    def _begin(self, bucket: Bucket | None) -> None:
        self._bucket = bucket
        self._start: bytes | None = b""  # where the next slice starts; None after the last
        self._rows: list[Row] = []
        self._changed: dict[bytes, None] = {}  # keys of rows to be read again
        self._reread: dict[bytes, bytes | None] = {}  # the rows that were read again
        self._reread_max = SCAN_SLICE  # rows to read again per hold of the lock

    def note(self, bucket: str, changed: Iterable[bytes], local: bool) -> None:
        """Record changed rows. Needs the store lock."""
        if bucket == self._name:
            self._changed.update(dict.fromkeys(key for key in changed if key.startswith(self._prefix)))

    def step(self, bucket: Bucket | None) -> bool:
        """Read the next slice and return whether the read is complete. Needs the store lock."""
        if bucket is not self._bucket:  # the first call, or a snapshot transfer has replaced the bucket
            self._begin(bucket)
        if bucket is None:
            return True
        if self._start is not None:
            rows, self._start = bucket.scan_page(self._prefix, self._start, SCAN_SLICE)
            if self._all_rows:
                self._rows += rows
            elif live := [row for row in rows if not row_dead(row[1])]:
                self._rows = live[:1]
                return True
        if self._start is None:
            for key in list(islice(self._changed, self._reread_max)):
                self._reread[key] = bucket.get(key)
                del self._changed[key]
            self._reread_max *= 2  # guarantees progress, however fast others write
        return self._start is None and not self._changed

    def rows(self) -> list[Row]:
        """Return the rows that were read, in order, including tombstones."""
        if not self._reread:
            return self._rows
        rows = [row for row in self._rows if row[0] not in self._reread]
        return sort_by_key(rows + [(key, image) for key, image in self._reread.items() if image is not None])
