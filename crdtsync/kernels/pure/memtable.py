"""Batched lookups in, and inserts into, a bucket's memtables (`layer`)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from crdtsync.kernels.pure.columns import PASSED_MAX, Rows, rows_newer
from crdtsync.kernels.pure.objects import ObjectCache, size_change
from crdtsync.kernels.pure.packed_records import Records, records_size
from crdtsync.kernels.pure.rows import row_context, row_log_dots
from crdtsync.kernels.pure.state import LayerState
from crdtsync.kernels.pure.table import NO_DOTS

Images = list[bytes | None]


def layer_find(bucket: Any, keys: list[bytes]) -> Images:
    """Return a BucketState's encoded row, or None, for each key. Needs the store's lock. Raises RowDamaged."""
    active = bucket.active.loose
    for key in keys if bucket.active.records else ():
        bucket.active.rows_for(key)
    if bucket.frozen is None and not bucket.table_dirty:
        return [active.get(key) for key in keys]
    missing = [key for key in keys if key not in active]
    below = dict(zip(missing, bucket.below_many(missing), strict=True)) if missing else {}
    return [active[key] if key in active else below[key] for key in keys]


def layer_rows(layer: LayerState, keys: list[bytes]) -> list[tuple[bytes, bytes | None]]:
    """Return (key, row) pairs from a memtable that contains all of `keys`."""
    return [(key, layer.rows_for(key)[key]) for key in keys]


def layers_newer(bucket: Any, keys: list[bytes], clock: dict[int, int], size_max: int) -> Rows:
    """Return the distinct rows of `keys` that `rows_newer` keeps, from a BucketState's memtables, which have them all.

    It omits garbage-collected rows, and stops once the keys and rows exceed `size_max` bytes.
    """
    found: dict[bytes, bytes] = {}
    for key in keys:
        rows = bucket.active.rows_for(key)
        image = (rows if key in rows or bucket.frozen is None else bucket.frozen.rows_for(key))[key]
        if image is not None and key not in found and rows_newer([(key, image)], clock):
            found[key] = image
            size_max -= len(key) + len(image)
            if size_max < 0:
                break
    return list(found.items())


def layer_scan(rows: dict[bytes, bytes | None], clock: dict[int, int], most: int) -> Iterator[Rows]:
    """Yield the rows of a dict that `rows_newer` keeps, in lists of up to `most`. The dict must not change meanwhile.

    It omits garbage-collected rows. A list ends after PASSED_MAX times `most` examined rows, so it may be empty.
    """
    found: Rows = []
    examined = 0
    for key, image in rows.items():
        examined += 1
        if image is not None and (not clock or rows_newer([(key, image)], clock)):
            found.append((key, image))
        if len(found) == most or examined == PASSED_MAX * most:
            yield found
            found, examined = [], 0
    if examined:
        yield found


def layer_put(
    layer: LayerState, keys: list[bytes], images: Images, before: Images, objects: ObjectCache | None = None
) -> int:
    """Install rows in a memtable, and update `objects`, the bucket's object cache, after each one.

    `images` are the new rows (None: garbage-collected). `before` are their previous versions, which may be None for
    rows that the memtable already has. Returns the bytes of the previous versions that the memtable now keeps.
    """
    if not len(keys) == len(images) == len(before):
        raise ValueError("lists differ in length")
    origin, pending = layer.origin, layer.pending
    replaced = 0
    for key, image, old in zip(keys, images, before, strict=True):
        rows = layer.rows_for(key)
        if pending is not None and key not in pending:
            pending[key] = rows.get(key, old)
        size = None
        if objects is not None and objects.set_sizes:
            size, live = size_change(objects, key, rows.get(key, old), image)
        fresh = key not in rows
        rows[key] = image
        if fresh:  # no call since the assignment, so ^C cannot interrupt here
            try:
                if old is not None:
                    origin[key] = old
                    replaced += len(old)
                layer._fresh.append(key)
            except BaseException:  # out of memory, or ^C: the retry must see the row as new again
                del rows[key]
                layer._order = None  # the key may already be in `_fresh`
                raise
        if size is not None:
            size.live = live
    return replaced


def layer_put_records(layer: LayerState, records: Records, objects: ObjectCache | None = None) -> None:
    """Install packed records in a memtable, and update `objects`.

    Their keys must have no row, and none in this memtable that has been collected. A repeated call changes nothing.
    """
    for prefix, record in records.items():
        count, _ = records_size({prefix: record})
        if prefix not in layer.records:
            layer.records[prefix] = record
            layer.packed_rows += count


def layer_last(images: Images, last: dict[int, int]) -> None:
    """Raise the version vector `last` until it covers every event in the rows."""
    for image in images:
        for actor, seq in NO_DOTS if image is None else row_context(image):
            last[actor] = max(seq, last.get(actor, 0))


def layer_log(layer: LayerState, keys: list[bytes], images: Images, before: Images) -> None:
    """Add the rows' maximal events to the memtable's log, except those that the previous versions had."""
    if not len(keys) == len(images) == len(before):
        raise ValueError("lists differ in length")
    for key, image, old in zip(keys, images, before, strict=True):
        if image is None:
            continue
        known = NO_DOTS if old is None else row_log_dots(old)
        for actor, seq in row_log_dots(image):
            if (actor, seq) not in known:
                layer.log.setdefault(actor, {})[seq] = key
                layer._ragged.add(actor)
