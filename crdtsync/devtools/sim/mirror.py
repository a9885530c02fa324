"""A reader of one node's feed, which must learn of every object that expires or becomes visible again."""

from __future__ import annotations

from crdtsync.devtools.sim.positions import SEEN_MAX
from crdtsync.devtools.sim.world import Violation
from crdtsync.errors import TokenTooOld
from crdtsync.kernels import row_dead
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.feed.changes import KeyScan, LogScan, Scan, read_objects
from crdtsync.storage.store import Store


class Mirror:
    """Knows which objects of a bucket exist, from a snapshot and the changes after it."""

    def __init__(self, store: Store, bucket: Bucket) -> None:
        self._store, self.bucket = store, bucket
        self._position = store.buckets.clock(bucket.name)
        self.heads: set[bytes] = set()
        self._read(KeyScan(store, bucket.name, b"", False, b""))

    def follow(self) -> bool:
        """Read the new changes. Return False if the reader has to start from a snapshot."""
        try:
            scan = LogScan(self._store, self.bucket.name, b"", False, self._position, SEEN_MAX)
            self._read(scan)
        except TokenTooOld:
            return False
        self._position = scan.position()
        return True

    def check(self, where: str) -> None:
        """Raise Violation if a new snapshot has other objects."""
        if wrong := self.heads ^ Mirror(self._store, self.bucket).heads:
            raise Violation(f"feed: a reader of {where} is wrong about whether {sorted(wrong)} exist")

    def _read(self, scan: Scan) -> None:
        while not scan.done:
            scan.fill()
            if heads := [head for head, _, _ in scan.found]:
                objects = read_objects(self._store, self.bucket.name, heads, SEEN_MAX)
                for head, (rows, _, _) in zip(heads, objects, strict=True):
                    (self.heads.discard if all(row_dead(image) for _, image in rows) else self.heads.add)(head)
                scan.advance(len(heads))
