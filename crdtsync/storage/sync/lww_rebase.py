"""Gives new timestamps to the registers that a store wrote alone, when it first joins a cluster."""

from __future__ import annotations

from collections.abc import Collection

from crdtsync.datatypes.expiry import HEAD, restamped
from crdtsync.kernels import LATEST, latest_set, row_kind, row_latest
from crdtsync.rows.packed import Row
from crdtsync.storage.core import Core
from crdtsync.storage.txn import Txn
from crdtsync.storage.writes import LocalWrites

SLICE = 500  # registers in one transaction


class LwwRebase:
    """Keeps a joiner's last-writer-wins registers visible on every member."""

    def __init__(self, core: Core, writes: LocalWrites) -> None:
        self._core, self._writes = core, writes

    def restamp(self, bucket: str, actors: Collection[int], stamp_floor: int) -> int:
        """Rewrite each live register that one of `actors` (ids) wrote at or below `stamp_floor`. Return the count.

        Such a register could be older than a deletion that one member has collected and another has not, and they would
        disagree forever. There are no other writers, because the node is still joining. Raises DiskFull, JournalFailed.
        """
        core = self._core
        core.wal.check_usable()
        with core.lock:
            held = core.named.get(bucket)
            if held is None:
                return 0
            indexes = {core.actors.index[actor] for actor in actors if actor in core.actors.index}
            old = [row for row in held.all_rows(skip_damaged=True) if _is_too_old(row[1], indexes, stamp_floor)]
        batch: list[Row] = []
        size = 0
        for row in old:
            size += len(row[0]) + len(row[1])
            batch.append(row)
            if len(batch) == SLICE or 4 * size > core.config.cluster.batch_bytes_max:
                self._rewrite(bucket, batch)
                batch, size = [], 0
        self._rewrite(bucket, batch)
        return len(old)

    def _rewrite(self, bucket: str, rows: list[Row]) -> None:
        def ops(txn: Txn) -> None:
            for key, image in rows:
                stamp, _, _, value, _ = row_latest(image)
                expiry = restamped(image) if txn.get(HEAD + key[:-1]) else 0  # rows without one pack better
                actor, seq = txn.next_event()
                txn.put(key, latest_set(image, actor, seq, txn.stamp(stamp), value, expiry))

        if rows:
            self._writes.transact(bucket, ops, ignore_actor_limit=True)  # or the node could never join


def _is_too_old(image: bytes, actors: set[int], stamp_floor: int) -> bool:
    if row_kind(image) != LATEST:
        return False
    stamp, actor, _, value, _ = row_latest(image)
    return value is not None and actor in actors and stamp <= stamp_floor
