"""The simulator's view of an edge node's replay: the events that it writes, and the counters that it reports."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync import kernels
from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.decode import row_meaning, row_name
from crdtsync.devtools.sim.disk import SimCrash
from crdtsync.devtools.sim.history import Change, Clock, HandBack, Meaning, counter_of
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.workload import RecordingTxn
from crdtsync.devtools.sim.world import Violation
from crdtsync.rows.packed import Row
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.sync import hand_backs
from crdtsync.storage.sync.resync import is_replaying


def _meaning(image: bytes | None) -> Meaning:
    return None if image is None else row_meaning(image, int)


class ReplayRecorder:
    """Reports to the checkers what one process of an edge node does during replays."""

    def __init__(self, node: SimReplica, checkers: Checkers) -> None:
        self._node, self._checkers = node, checkers
        self._transact, self._write_rescue_file = node.store.writes.transact, node.store.resync.write_rescue_file
        self._begin_resync = node.store.resync.begin

    def attach(self) -> None:
        """Intercept the store's writes, rescue files and full resyncs."""
        store: Any = self._node.store
        store.writes.transact, store.resync.write_rescue_file = self.transact, self.write_rescue_file
        store.resync.begin = self.begin_resync

    def begin_resync(self, bucket: str) -> None:
        """Record the old state at once, because a replay that becomes a full resync ends within the same step."""
        self._begin_resync(bucket)
        self._node.resync_started(self._node.note_marks())

    def transact(self, bucket: str, ops: Callable[[Any], Any], wait: bool = True, **options: bool) -> Any:
        """Record a transaction of the replay. Clients pass no options, and `SimNode` records their writes."""
        if not options:
            return self._transact(bucket, ops, wait)
        changes: list[Change] = []
        try:
            result = self._transact(bucket, lambda txn: ops(RecordingTxn(txn, changes)), wait, **options)
        except SimCrash:
            self._checkers.in_doubt(self._node, bucket, changes)
            self._note_hand_back(bucket, changes)
            raise
        self._checkers.written(self._node, bucket, changes)
        self._note_hand_back(bucket, changes)
        for key, before, after in changes:
            if before is not None and kernels.row_kind(after) in (kernels.LATEST, kernels.CELL):
                self._check_rewrite(bucket, key, before, after)
            elif _meaning(after) != _meaning(before):
                raise Violation(f"replay: {self._node.name} changed the value of {key!r} in {bucket} to hand it back")
        return result

    def _note_hand_back(self, bucket: str, changes: list[Change]) -> None:
        node, history = self._node, self._checkers.history(bucket)
        if changes and changes[0][0].startswith(hand_backs.PREFIX) and (own := node.own_index()) is not None:
            self._checkers.world.count("handed back")
            fresh = node.store.staging.hidden(bucket)
            assert fresh is not None
            history.hand_backs.append(
                HandBack((node.actor_id(own), 1), node.clock(bucket), node.actor_ids(fresh.clock))
            )

    def _check_rewrite(self, bucket: str, key: bytes, before: bytes, after: bytes) -> None:
        """Check that a replay invents no value, and changes a counter only after reporting it."""
        node = self._node
        if kernels.row_kind(after) == kernels.LATEST:
            self._checkers.world.count("register restamped")
            allowed = kernels.row_latest(after)[3] in (kernels.row_latest(before)[3], None)
        else:
            reported = counter_of(row_name(key, after, node.actor_id)) in self._checkers.history(bucket).inexact
            allowed = reported or kernels.row_cell_value(after) == kernels.row_cell_value(before)
        if not allowed:
            raise Violation(f"replay: {node.name} changed the value of {key!r} in {bucket}")

    def write_rescue_file(self, name: str, fresh: Bucket, rows: list[Row], covered: Clock, *more: Any) -> None:
        """Check that each row in a rescue file has a documented cause, and accept any value for its counters."""
        node, checkers, bucket = self._node, self._checkers, fresh.name
        history = checkers.history(bucket)
        if not node.disk.flipped and is_replaying(node.store.buckets.get(bucket)):
            for key, image in rows:
                row, known = row_name(key, image, node.actor_id), node.actor_ids(covered)
                late = history.retirements and history.has_reset(row, node.clock(bucket), known)
                if not (late or checkers.stock.lost_state or history.has_deletion(row, known)):
                    raise Violation(f"replay: {node.name} gave up on {key!r} in {bucket} without cause")
        self._write_rescue_file(name, fresh, rows, covered, *more)
        checkers.world.count("replay inexact")
        cells = (row_name(key, image, node.actor_id) for key, image in rows if kernels.row_kind(image) == kernels.CELL)
        history.inexact.update(map(counter_of, cells))
