"""Expiry as the change feed sees it: a key is absent from its notice on, and is reported again for its revival.

The feed does not go by the clock. A reader's position is a version vector, so each report needs an event.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync.datatypes.notices import REVIVALS
from crdtsync.kernels import row_dead
from crdtsync.rows.keys import object_prefix
from crdtsync.storage.bucket import Bucket

SLICE = 64  # rows read at once; the rest of a larger object is skipped


def rows_reported_by(bucket: Bucket, rowkey: bytes, wants: Callable[[bytes], bool]) -> list[bytes]:
    """Return a row key of each object that a notice hides or a revival shows, in the scopes that a reader wants."""
    if rowkey.startswith(REVIVALS):
        scope = rowkey[len(REVIVALS) :]
        return list(_live_rows(bucket, scope)) if wants(scope) else []
    return [found for scope in bucket.deadlines.hidden_by(rowkey, wants) for found in _live_rows(bucket, scope)]


def _live_rows(bucket: Bucket, scope: bytes) -> Iterator[bytes]:
    after = b""
    while True:
        rows = bucket.objects.scan(bucket, scope, after, SLICE) or bucket.scan(scope, after, SLICE, skip_damaged=True)
        by_object = {object_prefix(rowkey): rowkey for rowkey, image in rows if not row_dead(image)}
        yield from by_object.values()
        if len(rows) < SLICE:
            return
        after = rows[-1][0]
        if (last := object_prefix(after)) in by_object:
            after = max(after, last + b"\xff")
