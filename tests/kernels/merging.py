"""The kernels that receive a chunk, applied to plain lists."""

from __future__ import annotations

from crdtsync import kernels
from crdtsync.storage.memtable import Memtable


def remapped(rows, mapping):
    """Return the rows with each actor replaced by its entry in `mapping`."""
    columns = kernels.rows_pack(rows, {actor: actor for actor in kernels.rows_actors(rows)})
    return list(kernels.part_rows(len(rows), *columns, mapping).pairs())


def bucket_with(rows):
    """Return a bucket that has only these rows, in its memtable."""
    bucket = kernels.BucketState()
    bucket.active = Memtable()
    bucket.active.loose.update(rows)
    return bucket


def merged(current, incoming, clock, ids, alarm):
    """Return `rows_merge` of two columns of rows, whose keys are their indexes."""
    keys = [b"%d" % number for number in range(len(incoming))]
    bucket = bucket_with((key, image) for key, image in zip(keys, current, strict=True) if image is not None)
    return kernels.rows_merge(bucket, kernels.Entries(list(zip(keys, incoming, strict=True))), clock, ids, alarm)
