"""Checks the keys of a row table of format 1 before it is converted.

In that format, only a row's value has a checksum of its key, so a row with a corrupt key just seems absent. The event
log still refers to the right key.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from crdtsync.storage.bucket import DROPPED
from crdtsync.storage.integrity.check_bucket import BucketRecord
from crdtsync.storage.table.encoding import BUCKETS, LOG, PREFIX, ROWS, decode_log, decode_meta, number_of, prefix
from crdtsync.storage.table.lmdb_kv import MAP_BYTES_MIN, LmdbMap


def find_misplaced_row(path: Path) -> str:
    """Return the first problem with a row's key, or "" if there is none or the rows are in blocks already."""
    if not path.exists():
        return ""
    with closing(LmdbMap(path, MAP_BYTES_MIN)) as table, closing(table.snapshot()) as snapshot:
        for key, value in snapshot.range(BUCKETS, b"") if table.has_unpacked_rows else ():
            number = number_of(key)
            bucket = BucketRecord(number, decode_meta(key, value, f"record of bucket {number}"))
            for entry in snapshot.range(LOG, prefix(number), prefix(number + 1)) if bucket.state != DROPPED else ():
                row = decode_log(*entry)
                if row is not None and row not in bucket.damaged and snapshot.get(ROWS, row) is None:
                    return f"{ROWS}: the key of the row {row[PREFIX:]!r} in bucket {bucket.name!r} is corrupt"
    return ""
