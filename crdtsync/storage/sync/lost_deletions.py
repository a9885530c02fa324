"""Writes again the deletions that an edge node has collected and that every server has lost.

Their tombstones are gone, but the edge node's version vector is exact. If it covers a live dot of the server's copy,
and the edge node's own row lacks that dot, the dot was removed. A new event removes exactly those dots, so whatever
the restored cluster has written since stays. The events go to the old bucket, and are replayed like any unsent write.
Actors are indexes.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.clocks.vector import Clock, covers, join, missing
from crdtsync.errors import RowDamaged
from crdtsync.kernels import CELL, LATEST, row_cell, row_context, row_dead, row_kind
from crdtsync.rows.images import Image, Latest, decode, encode
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import rows_below
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.core import Core
from crdtsync.storage.sync.hand_backs import COMPARED, HORIZON, PREFIX, ROWS_MAX, HandBacks, hand_backs_among
from crdtsync.storage.sync.replay_folds import OWNER_BYTES
from crdtsync.storage.txn import Txn
from crdtsync.storage.writes import LocalWrites


def lost_horizon(core: Core, catalog: Catalog, hand_backs: HandBacks, fresh: Bucket) -> Clock:
    """Return the events that may have lost their tombstones here and that a fresh copy lacks.

    That includes the events of an earlier hand-back, whose tombstones fit another state of the cluster.
    """
    horizon = catalog.expand(fresh.name, catalog.floor(fresh.name))
    for earlier in hand_backs.stored(core.named[fresh.name]):
        horizon = join(horizon, earlier.horizon)
    return missing(fresh.clock, core.actors.to_indexes(horizon))


class LostDeletions:
    """One attempt to hand back. The caller holds the store's lock, which a new event may release for backpressure."""

    def __init__(self, core: Core, writes: LocalWrites, fresh: Bucket, horizon: Clock) -> None:
        """`fresh` has no local row yet, and `horizon` is its `lost_horizon`."""
        self._core, self._writes, self._horizon = core, writes, horizon
        self._old, self._fresh = core.named[fresh.name], fresh
        self._markers = core.actors.to_indexes(dict.fromkeys([*fresh.retired.rows, *self._old.retired.rows], 1))
        earlier = hand_backs_among(self._old.scan(PREFIX, b"", ROWS_MAX, skip_damaged=True), core.actors.ids)
        self._earlier = {core.actors.index[actor] for one in earlier for actor in one.event}  # their authors
        self.inexact: dict[bytes, bytes] = {}  # cells for the rescue file

    def announce(self) -> None:
        """Write the hand-back's two rows, under an actor that is in neither vector and owns no cell."""
        name = PREFIX + b"%016x" % self._core.random.getrandbits(64)
        compared = {actor: seq for actor in self._horizon if (seq := self._fresh.clock.get(actor))}

        def ops(txn: Txn) -> None:
            for ending, vector in ((HORIZON, self._horizon), (COMPARED, compared)):
                actor, seq = txn.next_event()
                deleted = Latest(1, actor, seq, None, 0)
                txn.put(name + ending, encode(Image(LATEST, vector | {actor: seq}, latest=deleted)))

        self._core.own_actor = None
        self._transact(ops)

    def compare(self, rows: list[Row]) -> None:
        """Delete what the old bucket has deleted of these rows of the fresh copy."""
        for key, theirs in rows:
            try:
                if row_kind(theirs) == CELL and self._is_inexact(key, theirs):
                    self.inexact[key] = theirs
                if not row_dead(theirs) and self._removal(self._old.get(key), theirs) is not None:
                    self._delete(key, theirs)
            except RowDamaged:  # an unreadable row is not known to be deleted
                continue

    def _delete(self, key: bytes, theirs: bytes) -> None:
        def ops(txn: Txn) -> None:
            row = self._removal(txn.get(key), theirs)  # again, since a writer may have run meanwhile
            if row is None:
                return
            actor, seq = txn.next_event()
            if row.kind == LATEST:
                row = row._replace(latest=row.latest._replace(actor=actor, seq=seq))
            txn.put(key, encode(row._replace(context={**row.context, actor: seq})))
            self._core.counters["deletions_handed_back"] += 1

        self._transact(ops)

    def _transact(self, ops: Callable[[Txn], None]) -> None:
        self._writes.transact(self._old.name, ops, wait=False, ignore_actor_limit=True)

    def _removal(self, mine: bytes | None, theirs: bytes) -> Image | None:
        """Return the row, still without its new event, that removes what is deleted here of a live row; or None."""
        if mine == theirs:
            return None
        kind = row_kind(theirs)
        removal = {LATEST: _register_removal, CELL: _cell_removal}.get(kind, _dots_removal)
        if kind in (LATEST, CELL) and mine is not None and not row_dead(mine):  # written again, so it wins the join
            return None
        return removal(Image(kind, {}) if mine is None else decode(mine), decode(theirs), self._old.clock)

    def _is_inexact(self, key: bytes, theirs: bytes) -> bool:
        """Return whether the two histories have moved or removed a cell's amounts in ways that do not add up."""
        old = self._old
        owner, start, seq, _, _, base_seq, _, _ = row_cell(theirs)
        unseen = {actor for actor, last in row_context(theirs) if actor != owner and last > old.clock.get(actor, 0)}
        if unseen and (not unseen.isdisjoint(self._markers) or self._has_lost_fold(key[:-OWNER_BYTES])):
            return True
        # The cell was collected here, and the server has later increments. How many of them are later is unknown.
        mine, seen = old.get(key), old.clock.get(owner, 0)
        is_collected = mine is None or not self._earlier.isdisjoint(actor for actor, _ in row_context(mine))
        return is_collected and start <= seen < seq and base_seq < seen

    def _has_lost_fold(self, counter: bytes) -> bool:
        contexts = (row_context(image) for _, image in rows_below(self._old, counter))
        folds = ({actor: seq for actor, seq in context if actor in self._markers} for context in contexts)
        return not all(covers(self._fresh.clock, events) for events in folds)


# In these functions a tombstone of `mine` can be that of an earlier hand-back, which removed less than `theirs` has.


def _register_removal(mine: Image, theirs: Image, clock: Clock) -> Image | None:
    """The lost tombstone's timestamp is unknown. The least possible one beats no write that the deletion did not."""
    stamp, actor, seq, _, _ = theirs.latest
    if seq > clock.get(actor, 0) or mine.latest.stamp > stamp:
        return None
    return Image(LATEST, join(dict(mine.context), {actor: seq}), latest=Latest(stamp + 1, actor, seq, None, 0))


def _cell_removal(mine: Image, theirs: Image, clock: Clock) -> Image | None:
    cell = theirs.cell
    if not mine.cell.seq < cell.seq <= clock.get(cell.owner, 0):
        return None
    reset = cell._replace(base_seq=cell.seq, base_p=cell.p, base_n=cell.n)
    return Image(CELL, {**mine.context, cell.owner: cell.seq}, cell=reset)


def _dots_removal(mine: Image, theirs: Image, clock: Clock) -> Image | None:
    removed = {a: seq for a, (seq, _) in theirs.live.items() if mine.context.get(a, 0) < seq <= clock.get(a, 0)}
    return mine._replace(context={**mine.context, **removed}) if removed else None
