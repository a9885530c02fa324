"""Reading the rows of one snapshot chunk in key order, either all as rows or with packed records among them.

The second form is a *listing*: see native/record_chunks.pxi.
"""

from __future__ import annotations

from itertools import chain, islice

from crdtsync.kernels import CELL, Entries, layer_rows, listing_gather, listing_reach, listing_rows, listings_merge
from crdtsync.rows.keys import after_object, map_prefix, object_prefix
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.core import COPIED_SLICES, Core
from crdtsync.storage.table.encoding import read_listing

READ_AHEAD = 1024  # bytes that are read beyond the end of a chunk, to learn whether it is the last


def read_chunk(core: Core, bucket: Bucket, after: bytes, size: int, packed: bool = False) -> tuple[Entries, bytes]:
    """Return about `size` bytes of the rows after the key `after`, and where to resume (b"" at the end).

    Its slices may be of different states, each of which covers the scan's version vector. Raises RowDamaged.
    """
    rows = Entries()
    start: bytes | None = after + b"\0" if after else b""
    while start is not None:
        page = _packed_page(core, bucket, start, max(size, 0) + READ_AHEAD) if packed else None
        found, start = page or _page(core, bucket, start)
        count, taken = listing_reach(found, size)
        rows.extend(found, count)
        size -= taken
        for pair in found.pairs(count):
            last = rows.pair(len(rows) - 1)
            resume = counter_end(last) or _last_key(last)
            if _last_key(pair) > resume:
                return rows, resume
            rows.add([pair])
        core.let_others_in()
    return rows, b""


def counter_end(row: Row) -> bytes:
    """Return a key after the last cell of the row's counter, or b"" for other rows."""
    return after_object(object_prefix(row[0])) if row[1][0] == CELL else b""


def _last_key(pair: Row) -> bytes:
    """Return the key of a row, or the greatest row key of a packed record."""
    return listing_rows([pair])[-1][0]


def _page(core: Core, bucket: Bucket, start: bytes) -> tuple[Entries, bytes | None]:
    rows, stop = bucket.scan_page(b"", start, core.slice_rows)
    return Entries(rows), stop


def _packed_page(core: Core, bucket: Bucket, start: bytes, size: int) -> tuple[Entries, bytes] | None:
    """Like `Bucket.scan_page`, but leave the table's records packed unless a memtable has changed them.

    Return None where only `scan_page` can go on: at the table's end, a long key, corruption, or many recent rows.
    """
    most = COPIED_SLICES * core.slice_rows
    with core.lock:
        if bucket.damaged or not bucket.table_dirty:
            return None
        listing = read_listing(core.reader(), bucket.number, start, most, size)
        if not listing:
            return None
        stop = _last_key(listing.pair(len(listing) - 1)) + b"\0"
        layers = [layer for layer in (bucket.frozen, bucket.active) if layer is not None and layer.row_count()]
        recent = [layer_rows(layer, list(islice(layer.keys(start, stop), most + 1))) for layer in layers]
    if any(len(rows) > most for rows in recent):
        return None
    if not any(recent):
        return listing, stop
    changed = {map_prefix(key) for key, _ in chain(*recent)}
    stored = (listing_rows([pair]) if pair[0] in changed else [pair] for pair in listing_gather(listing).pairs())
    return Entries(listings_merge([list(chain.from_iterable(stored)), *recent], None)), stop
