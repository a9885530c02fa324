"""Consistent reads of objects that may be large. They hold the store lock for one slice at a time.

Each function returns None for a key whose deadline has passed. Until the background thread removes its rows, they must
be read through the view that hides them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from crdtsync.datatypes.registry import TYPES
from crdtsync.kernels import LiveCount, SetSize, rows_live
from crdtsync.node.chunked_read import ChunkedRead
from crdtsync.rows.keys import Place, name_of, object_prefix
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import SLICE
from crdtsync.storage.bulk import SCAN_SLICE
from crdtsync.storage.summaries import SUMMARIZED

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica
    from crdtsync.storage.bucket import Bucket

FEW = 16  # rows in which to look for a live one first; also the set size up to which the count is not cached
UNREAD = object()


def read_rows(local: LocalReplica, name: str, place: Place) -> list[Row] | None:
    """Return all rows of an object in the bucket `name`, including tombstones. A ledger may yield its summary."""
    prefix = place.prefix
    if place.code in SUMMARIZED:
        with local.store.lock:
            if (bucket := _unexpired(local, name, prefix)) is None:
                return None
            if len(rows := bucket.summarized(prefix, SLICE)) < SLICE:
                return rows
    return _read_in_slices(local, name, prefix, True)


def read_summary(local: LocalReplica, name: str, prefix: bytes, view: str) -> Any:
    """Return a view, or for "" the value, of an object whose type has a summary. UNREAD stands for None."""
    with local.store.lock:
        bucket = _unexpired(local, name, prefix)
        return UNREAD if bucket is None else bucket.summaries.read(bucket, prefix, view)


def needs_summary(rows: list[Row]) -> bool:
    """Return whether more than a few of the rows belong to a ledger, sampling one in every FEW."""
    return any(TYPES[object_prefix(rowkey)[-1:]].summary is not None for rowkey, _ in rows[FEW::FEW])


def has_live_row(local: LocalReplica, name: str, prefix: bytes) -> bool | None:
    """Return whether an object exists."""
    with local.store.lock:
        bucket = _unexpired(local, name, prefix)
        if bucket is None:
            return None
        size = bucket.objects.set_sizes.get(prefix)
        if size is not None and size.start is None:
            return size.live > 0
        first, rest = bucket.scan_page(prefix, b"", FEW)
    rows = first if rest is None or rows_live(first) else _read_in_slices(local, name, prefix, False)
    return None if rows is None else bool(rows_live(rows))


def set_size(local: LocalReplica, name: str, prefix: bytes, is_one_step: bool = False) -> int | None:
    """Return the size of a set. The first call counts the elements; after that, every write updates the count.

    Also returns None if the count cannot be cached: the bucket has corrupt rows, or the count was dropped midway.
    With `is_one_step` it does so too if one slice does not complete the count, which the next call continues.
    """
    size = None
    while True:
        with local.store.lock:
            bucket = _unexpired(local, name, prefix)
            if bucket is None or bucket.damaged:
                return None
            known = bucket.objects.set_sizes.get(prefix)
            if size is not None and known is not size:
                return None
            size = SetSize(0, b"") if known is None else known
            if size.start is not None:
                rest = bucket.feed_page(counted := LiveCount(), prefix, size.start, SCAN_SLICE)
                size.live, size.start = size.live + counted.live, rest
                if known is None and (rest is not None or counted.scanned > FEW):
                    bucket.cache.keep_size(prefix, size)
            if size.start is None:
                return size.live
        if is_one_step:
            return None
        local.store.core.let_others_in()


def _read_in_slices(local: LocalReplica, name: str, prefix: bytes, complete: bool) -> list[Row] | None:
    store, reading = local.store, ChunkedRead(name, prefix, complete)
    try:
        while True:
            with store.lock:
                bucket = _unexpired(local, name, prefix)
                if bucket is None:
                    return None
                if reading.step(bucket):
                    break
                if reading.note not in store.core.on_change:  # a listener slows down every write
                    store.core.on_change.append(reading.note)
            store.core.let_others_in()
    finally:
        with store.lock:
            if reading.note in store.core.on_change:
                store.core.on_change.remove(reading.note)
    return reading.rows()


def _unexpired(local: LocalReplica, name: str, prefix: bytes) -> Bucket | None:
    """Return the bucket, or None if it is missing or a deadline in the key has passed. Raises as `local.read`."""
    local.check()
    if local.holdings.checked:
        local.holdings.check_read(name)
    bucket = local.store.buckets.get(name)
    if bucket is not None and bucket.expiring and (scopes := bucket.expiring.get(name_of(prefix).decode())):
        now = local.store.core.hybrid.now_us()
        if bucket.deadlines.earliest() <= now and any(deadline.at <= now for deadline in scopes.values()):
            return None
    return bucket
