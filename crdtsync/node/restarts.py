"""Removes a member's expired rows of a key that another node has started afresh.

The other node removed only the rows that it had seen. The rest would show again under the key's new deadline.
"""

from __future__ import annotations

from functools import partial

from crdtsync.datatypes import expiry
from crdtsync.datatypes.removal import STEP_BYTES
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.store import Store


def remove_leftovers(store: Store, bucket: Bucket) -> None:
    """Handle the restarts that have arrived. Needs the store's lock. Raises what a write raises."""
    restarted, bytes_max = bucket.deadlines.restarted, min(STEP_BYTES, store.config.cluster.batch_bytes_max // 4)
    for scope, (at, clock) in list(restarted.items()):
        after = b"" if at <= store.core.hybrid.now_us() else None
        while after is not None:
            step = partial(expiry.remove_older, scope=scope, clock=clock, after=after, bytes_max=bytes_max)
            after = store.writes.transact(bucket.name, step, wait=False)
        restarted.pop(scope, None)
