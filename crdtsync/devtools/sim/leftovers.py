"""The rule that contents which have expired at a node do not return when it learns that their key has begun again.

The audit goes by what clients did and by the nodes' version vectors, and reads no restart row.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from crdtsync.datatypes.uploads import TRACES
from crdtsync.devtools.sim import models
from crdtsync.devtools.sim.checkers import Checkers
from crdtsync.devtools.sim.disk import SimCrash
from crdtsync.devtools.sim.history import Change, Dot
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.workload import RecordingTxn
from crdtsync.devtools.sim.world import Violation
from crdtsync.kernels import CELL, row_dead, row_kind, row_live_dots
from crdtsync.rows.keys import object_prefix
from crdtsync.rows.txn import first_live
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.txn import Txn


class Ending(NamedTuple):
    """A client has written or deleted a key that had expired at its node."""

    bucket: str
    scope: bytes
    event: Dot
    at: int  # by that node's clock, in microseconds


class LeftoverAudit:
    """Follows each ending until every node has it."""

    def __init__(self) -> None:
        # By node, the endings that it lacks, each with the deadline and the contents that it last hid for that key.
        self._awaited: defaultdict[SimReplica, dict[Ending, tuple[int, set[Dot]]]] = defaultdict(dict)
        self._replays: dict[SimReplica, int] = {}  # as of each node's last step

    def note(self, writer: SimReplica, bucket: str, scopes: Iterable[bytes], txn: Txn) -> None:
        """Record that a transaction has ended these expired scopes."""
        for scope in scopes:
            ending = Ending(bucket, scope, (writer.actor_id(txn.actor), txn.first), txn.now_us())
            for node in writer.others():
                self._awaited[node][ending] = 0, set()

    def check(self, node: SimReplica, accepts: Callable[[str], bool]) -> None:
        """Raise Violation if a node's last step has brought an ending, and has left contents that had expired by then.

        `accepts` says whether the node may write to a bucket. If not, it has to wait for the author's removal.
        """
        awaited, now = self._awaited[node], node.store.core.hybrid.now_us()
        replays = node.store.counters["replays"]
        has_replayed, self._replays[node] = replays > self._replays.get(node, 0), replays
        for ending, (at, hidden) in list(awaited.items()):
            bucket, scope, (actor, seq), _ = ending
            awaited[ending] = 0, set()
            if (held := node.store.buckets.get(bucket)) is None or node.disk.flipped:
                continue
            if held.clock.get(node.store.core.actors.index.get(actor, -1), 0) >= seq:
                del awaited[ending]
                if not (hidden and at <= now and accepts(bucket) and hidden & (contents := _contents(node, ending))):
                    continue
                # A replay keeps unsent rows together with their deadline, if that hides nothing else.
                if not (has_replayed and held.deadlines.first_of([scope]) == at and contents <= hidden):
                    raise Violation(f"expiry: {node.name} keeps expired rows of {scope!r} in {bucket}, which has ended")
            elif (at := held.deadlines.first_of([scope])) <= min(now, ending.at) and accepts(bucket):
                awaited[ending] = at, _contents(node, ending)


def _contents(node: SimReplica, ending: Ending) -> set[Dot]:
    rows = node.store.core.named[ending.bucket].scan(ending.scope)
    live = (image for _, image in rows if not row_dead(image))
    return {(node.actor_id(actor), seq) for image in live for actor, seq in row_live_dots(image)}


def record_removals(node: SimReplica, checkers: Checkers) -> None:
    """Report the writes that precede a join to the checkers, and check that they remove only what has expired."""
    leftovers: Any = node.store.leftovers
    for writer, outcome in (leftovers, "leftovers removed"), (leftovers.renewed, "renewed keys kept"):
        writer.transact = partial(_recorded, node, checkers, writer.transact, outcome, writer is leftovers)


def _is_kept(held: Bucket, rowkey: bytes, before: bytes | None, after: bytes) -> bool:
    """Return whether a change writes a live row again, adds to a live counter, or is the trace of that."""
    if row_kind(after) == CELL:
        return first_live(held, object_prefix(rowkey)) is not None and not row_dead(after)
    return rowkey.startswith(TRACES) or not (before is None or row_dead(before) or row_dead(after))


def _recorded(
    node: SimReplica, checkers: Checkers, transact: Callable[..., Any], outcome: str, removes: bool,
    bucket: str, ops: Callable[[Any], Any], **options: bool,
) -> Any:  # fmt: skip
    changes: list[Change] = []

    def checked(txn: Txn) -> Any:
        timed = node.store.core.named[bucket].expiring.values()
        due = models.due_among(txn, [scope for scopes in timed for scope in scopes])
        result = ops(recording := RecordingTxn(txn, changes))
        if removes:
            models.check_sweep(recording, due)
        elif not all(_is_kept(node.store.core.named[bucket], *change) for change in changes):
            raise Violation(f"expiry: {node.name} has added or removed a row of a renewed key in {bucket}")
        return result

    try:
        result = transact(bucket, checked, **options)
    except SimCrash:
        checkers.in_doubt(node, bucket, changes)
        raise
    checkers.written(node, bucket, changes)
    checkers.world.count(outcome)
    return result
