"""The replicated list of revoked certificates. `security/revocations.py` says what an entry means.

It is a grow-only set in the bucket of the access rules, which every member holds and no client can write.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from contextlib import suppress

from crdtsync.errors import CrdtsyncError
from crdtsync.node.bucket import Bucket
from crdtsync.storage.store import Store

KEY = "revoked certificates"
ENTRY = re.compile(r"([0-9]{1,11}) (.+)", re.DOTALL)  # seconds since 1970, and a node's name


class RevokedList:
    """Reads and extends the list. Thread-safe."""

    def __init__(self, store: Store, bucket: Bucket) -> None:
        self._store, self._bucket = store, bucket
        self._cached: tuple[dict[int, int], Mapping[str, int]] = ({}, {})

    def times(self) -> Mapping[str, int]:
        """Return the latest revocation of each node. It takes no lock while the bucket is unchanged."""
        rows = self._store.core.named.get(self._bucket.name)
        if rows is not None and rows.clock != self._cached[0]:
            with self._store.lock:
                clock = dict(rows.clock)
            with suppress(CrdtsyncError):  # while the node closes or repairs a row, the last list applies
                self._cached = ({} if rows.damaged else clock), self._read()
        return self._cached[1]

    def _read(self) -> dict[str, int]:
        found = dict(self._cached[1])
        for element in self._bucket.gset(KEY).value:
            if entry := ENTRY.fullmatch(str(element)):
                found[entry[2]] = max(int(entry[1]), found.get(entry[2], 0))
        return found

    def add(self, node: str) -> None:
        """Revoke all certificates that a node has got so far. One that is issued after the call is valid."""
        second = int(time.time())  # certificates have the machine's time, in whole seconds
        with self._bucket.batch(sync=True):
            self._bucket.gset(KEY).add(f"{second} {node}")
        time.sleep(min(max(second + 1 - time.time(), 0), 1))
