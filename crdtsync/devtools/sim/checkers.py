"""The invariants, checked after every step of every replica and once more after the faults have stopped.

After every step, a replica's rows must match exactly the events that its version vector covers (`history.expected`): no
event is missing, no row is ahead of the version vector, no row exists that was never written, and batches are atomic.
At the end, all replicas must be equal, every lost event must be excused by a fault, and no tombstone may remain.

What the checkers accept
------------------------
They require convergence only once no eviction, retry or restore is pending. They also accept these cases:

- Partial mesh: tombstones may remain for 10 minutes after the last fault, instead of 90 s.
- Forced eviction: rows that a node collected alone, and a register write that lost and is in no rescue file. Also a
  joiner behind a GC horizon, if an evicted node admitted it or the evicting node did not know it.
- Corrupt rows in the last member or in a bucket's only copy: the operator gives that node an empty disk.
- Lost disk, which happens only while two members are writable: data shared only with a node that has left may
  disappear. After a full resync it must be in the rescue file.
- Flipped bits: data held only by that disk may be lost, except what its last checkpoint had. The WAL may end silently
  at a corrupt record that is not known to be synced. A corrupt row need not be in a rescue file.
- Bounded counters: a node that lost durable state may spend its rights twice, or be overdrawn by a decrement that a
  power cut took before it was acknowledged.
- A replaced or copied directory, or a WAL that was cut short: the node may be behind a GC horizon.
- Clones: what only the earlier process holds may be unknown to the rest, and it may stay `superseded` until a restart.
- Tokens: one that is declared lost too early is checked only on ordered, lossless links, a fifth of the seeds. It may
  be declared lost if a member regains its event from an older copy. While an edge node has a lease, there is no answer.
- A duplicated join request, which TCP never produces: the node may resync once more.
- Placement: if all holders were evicted or a node lost state, a new holder may begin with less than the old ones had.
- A counter that a replay reports may have any value, equal on all holders, if the cause is a late reset or lost state.
  No rescue file has a dropped reset whose cell is gone, or the rows of an outdated hand-back, which hold no value.
- An edge node keeps the tombstone of a removal that found no row, until its server's GC horizon covers it.
- An edge node that vanishes loses its unsent writes. If it leaves or drops a bucket after another node has lost state,
  the events that only it still had are lost.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from types import MappingProxyType

from crdtsync import kernels
from crdtsync.clocks.vector import covers, join, missing
from crdtsync.datatypes import expiry, ledger, retirement
from crdtsync.devtools.sim.decode import event_of, row_meaning, row_name
from crdtsync.devtools.sim.history import Change, Clock, History, RowEvent, counter_of
from crdtsync.devtools.sim.indexes import check_deadlines, check_summary
from crdtsync.devtools.sim.replica import SimReplica
from crdtsync.devtools.sim.stock import AUDITED, StockAudit, with_true_amounts
from crdtsync.devtools.sim.world import Violation, World
from crdtsync.errors import RowDamaged
from crdtsync.membership.placement import HELD, READ_ONLY
from crdtsync.rows.keys import SYSTEM, object_prefix
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import rows_below
from crdtsync.storage.sync import hand_backs

NOTHING: Mapping[int, int] = MappingProxyType({})


class Checkers:
    """The checkers of one run, with each bucket's history and each replica's last verified version vector."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.histories: dict[str, History] = {}
        self.actors: dict[int, tuple[str, int]] = {}  # actor id -> (node, incarnation) that writes under it
        self._verified: dict[str, dict[str, Clock]] = {}
        self.stock = StockAudit(world)
        self.steps = self.rows = self.marker_writes = 0
        self.disasters = 0  # how often all servers were restored or rolled back
        self.may_be_emptied: set[str] = set()  # buckets whose last holder may have been evicted or lost its disk
        self.on_marker_write: Callable[[str], None] = lambda bucket: None
        self.may_collect_alone = False  # set by a forced eviction or a lost member list

    def history(self, bucket: str) -> History:
        history = self.histories.get(bucket)
        if history is None:
            history = self.histories[bucket] = History(bucket)
        return history

    # -- writing
    def written(self, node: SimReplica, bucket: str, changes: Sequence[Change]) -> None:
        """Record the events of a batch that a node has written, one per change."""
        own = node.own_index()
        if not changes or own is None:
            return
        events = [event_of(key, before, after, own, node.actor_id) for key, before, after in changes]
        self._check_owner(events[0].actor, node)
        end = max(event.seq for event in events)
        for event in events:
            event.batch_end = end
            if event.kind == kernels.CELL and event.payload is None:
                event.seen = node.clock(bucket) | {event.actor: event.seq}
            self.history(bucket).record(event)
        self.stock.written(node, bucket, changes, events)

    def in_doubt(self, node: SimReplica, bucket: str, changes: Sequence[Change]) -> None:
        """Record a batch during which the process crashed. It may survive in full or not at all."""
        own = node.own_index()
        if changes and own is not None:
            before = node.clock(bucket).get(node.actor_id(own), 0)
            self.written(node, bucket, changes)
            self.history(bucket).excuse(node.actor_id(own), before)

    def marker_wrote(self, node: SimReplica, bucket: str, marker: int, changes: Sequence[Change]) -> None:
        """Record a batch that a node has written under a marker: a retirement, its seal, or folded cells."""
        self._check_owner(marker, node)
        self.marker_writes += 1
        self.on_marker_write(bucket)
        index, history, events = node.store.core.actors.index[marker], self.history(bucket), []
        for key, before, after in changes:
            if kernels.row_kind(after) == kernels.CELL:
                seq, row = dict(kernels.row_context(after))[index], row_name(key, after, node.actor_id)
                events.append(RowEvent(marker, seq, row, kernels.CELL, frozenset(), None, fold=True))
            else:
                events.append(event_of(key, before, after, index, node.actor_id))
                history.retirements.setdefault(marker, retirement.entries_of(after))
            self.world.count("cell folded" if events[-1].fold else "retirement sealed" if before else "retirement")
        end = max(event.seq for event in events)
        for event in sorted(events, key=lambda event: event.seq):
            event.batch_end = end
            history.record(event)

    def _check_owner(self, actor: int, node: SimReplica) -> None:
        """Check that a published actor writes in only one incarnation of one replica."""
        writer = (node.name, node.boots)
        if self.actors.setdefault(actor, writer) != writer and actor >= 0:
            raise Violation(f"dots: actor {actor:x} of {self.actors[actor]} writes again in {writer}")

    def published(self, node: SimReplica, actor: int) -> None:
        """Rename a node's private actor to the id that it has been given."""
        for history in self.histories.values():
            history.rename(node.private, actor)
        if self.actors.pop(node.private, None):
            self.actors[actor] = (node.name, node.boots)
        for clock in self._verified.get(node.name, {}).values():
            if node.private in clock:
                clock[actor] = clock.pop(node.private)

    def power_lost(self, node: SimReplica, bucket: str, synced: Clock) -> None:
        """Excuse the loss of the unsynced events that a node wrote in any incarnation."""
        for actor, (name, _) in self.actors.items():
            if name == node.name:
                self.history(bucket).excuse(actor, synced.get(actor, 0))

    # -- every step
    def step(self, node: SimReplica) -> None:
        """Check the rows that may have changed since the replica's last step."""
        self._check_loaded(node)
        self._check_changes(node)
        if (marked := node.note_marks()) and not node.is_resyncing():
            node.resync_started(marked)

    def _check_changes(self, node: SimReplica) -> None:
        moved = node.moved()
        if not moved and not node.touched:
            return
        verified = self._verified.setdefault(node.name, {})
        for bucket in moved:
            clock, before = node.clock(bucket), verified.get(bucket, {})
            self.steps += 1
            went_back, held = not covers(clock, before), node.store.buckets.get(bucket)
            if went_back and node.has_dropped(bucket, node.is_replacing(bucket)) and node.may_drop(bucket):
                self._dropped(node, bucket)
            elif went_back and node.is_replacing(bucket):
                self._check_resync(node, bucket, before)
            elif went_back:
                raise Violation(f"clock: {bucket} went back at {node.name}: {before} to {clock}")
            if held is not None:
                node.discarded_buckets[bucket] = held.number  # a restarted resync discards this bucket
            if went_back:
                continue
            rows = {event.row for event in self.history(bucket).between(before, clock)}
            verified[bucket] = clock
            self._check_short_vector(node, bucket, clock)
            touched = node.touched.pop(bucket, set())
            self._check_rows(node, bucket, clock, rows | self._check_touched(node, bucket, touched))
        for bucket, keys in node.touched.items():
            self._check_rows(node, bucket, node.clock(bucket), self._check_touched(node, bucket, keys))
        node.touched.clear()

    def _check_loaded(self, node: SimReplica) -> None:
        """Check that a node answers reads of a bucket only with what its holders had when it began to load it."""
        for bucket, owed in () if self.stock.lost_state else node.owed.items():
            readable = node.engine.writable and node.access(bucket) in (HELD, READ_ONLY)
            if readable and bucket not in self.may_be_emptied and not covers(node.clock(bucket), owed):
                raise Violation(f"placement: {node.name} serves {bucket} without {missing(node.clock(bucket), owed)}")

    def _dropped(self, node: SimReplica, bucket: str) -> None:
        """Forget a node's copy of a bucket. That may lose an event only if the node that took it over lost state."""
        self.world.count("bucket dropped")
        before = self._verified.get(node.name, {}).pop(bucket, {})
        if self.stock.lost_state:
            self._excuse_unreplicated(node, bucket, before)
        node.forget_promises(bucket)

    def edge_left(self, node: SimReplica) -> None:
        """Excuse the events that only a departed edge node has, if the servers that had them have lost state."""
        for bucket in node.buckets() if self.stock.lost_state else ():
            self._excuse_unreplicated(node, bucket, node.clock(bucket))

    def _check_short_vector(self, node: SimReplica, bucket: str, clock: Clock) -> None:
        """Check that the version vector that a node hands out stands for exactly the events that it has."""
        history = self.history(bucket)
        if history.retirements and history.expanded(short := node.store.buckets.clock(bucket)) != clock:
            raise Violation(f"clock: {bucket} at {node.name} hands out {short} for {clock}")

    def _check_touched(self, node: SimReplica, bucket: str, keys: set[bytes]) -> set[bytes]:
        """Check that the changed rows are not ahead of the version vector, and return their names."""
        rows = [(key, image) for key in keys if (image := node.image(bucket, key)) is not None]
        self._check_none_ahead(node, bucket, rows)
        return {row_name(key, image, node.actor_id) for key, image in rows}

    def _check_rows(self, node: SimReplica, bucket: str, clock: Clock, rows: Collection[bytes]) -> None:
        history = self.history(bucket)
        if history.inexact:
            rows = [row for row in rows if counter_of(row) not in history.inexact]
        folded = {row for row in rows if history.is_folded(row, clock)}
        try:
            for counter in sorted(set(map(counter_of, folded))):
                self._check_total(node, bucket, counter, clock)
        except RowDamaged:
            self._check_quarantine(node)
        for row in sorted(rows):
            if row not in folded:
                self._check_row(node, bucket, row, clock)
        self._check_derived(node, bucket, rows)

    def _check_total(self, node: SimReplica, bucket: str, counter: bytes, clock: Clock) -> None:
        """Check that folding has neither lost, doubled nor brought back an amount."""
        cells = self.history(bucket).cells(counter)
        images = [node.row(bucket, cell, True) for cell in cells]
        found = sum(kernels.row_cell_value(image) for image in images if image is not None)
        expected = self.history(bucket).total(cells, clock)
        if found != expected:
            raise Violation(f"meaning: {bucket} at {node.name}: counter {counter!r} is {found}, should be {expected}")

    def _check_derived(self, node: SimReplica, bucket: str, rows: Iterable[bytes]) -> None:
        """Check the multi-row state that depends on `rows`: bounded counters, summaries and deadlines."""
        held, where = node.store.buckets.get(bucket), f"{bucket} at {node.name}"
        if held is None:
            return
        try:
            for prefix in sorted(set(map(object_prefix, rows))):
                if prefix == SYSTEM + expiry.CODE:
                    check_deadlines(held, where)
                elif prefix.endswith(ledger.CODE):
                    check_summary(held, prefix, list(rows_below(held, prefix)), where)
                elif any(prefix == place.prefix for place in AUDITED):
                    rows_audited = with_true_amounts(
                        rows_below(held, prefix), prefix, self.history(bucket), node.clock(bucket)
                    )
                    self.stock.check(node, bucket, prefix, rows_audited)
        except RowDamaged:
            self._check_quarantine(node)

    def _check_resync(self, node: SimReplica, bucket: str, before: Clock) -> None:
        """Check that a full resync saved the events that no other node holds in a rescue file."""
        self.world.count("started over")
        if node.edge and not (self.stock.lost_state or self.may_collect_alone or node.disk.flipped):
            raise Violation(f"started over: {node.name} replaced {bucket} without a replay, and without cause")
        if node.edge and not node.disk.flipped and (node.role is None or node.may_write(bucket)):
            raise Violation(f"started over: {node.name} gave up writes to {bucket} that it could have handed back")
        self.stock.lost_state.add(node.identity)
        # The node's new version vector counts too: the source of its state may have crashed or lost its disk since.
        top = self._excuse_unreplicated(node, bucket, before, node.clock(bucket))
        rescued = node.rescued(bucket)
        # Tombstones that only this node garbage-collected are in no row, so they cannot be rescued.
        alone = self.may_collect_alone or bucket in self.may_be_emptied
        collected = self.history(bucket).expanded(node.old_horizons.get(bucket, {})) if alone else {}
        had = node.old_contexts.get(bucket, {})
        unreadable = node.unreadable.get(bucket, set()) | node.flipped_rows(bucket)
        for actor, seq in before.items():
            if actor in self.history(bucket).retirements:  # a marker's events change no value
                continue
            for event in self.history(bucket).by_actor.get(actor, [])[top.get(actor, 0) : seq]:
                in_no_row = had.get(event.row, {}).get(actor, 0) < event.seq
                gone = in_no_row and (event.seq <= collected.get(actor, 0) or _may_leave_no_row(event))
                if gone or self.history(bucket).overwritten(event, before):
                    continue
                if event.row in unreadable:
                    continue
                if rescued.get(event.row, {}).get(actor, 0) < event.seq:
                    lost = f"event {event.seq} of actor {actor:x} on {event.row!r}"
                    raise Violation(f"rescue: {node.name} discarded {lost}, which is in no rescue file")
        self.check_bucket(node, bucket)

    def disk_lost(self, node: SimReplica, reused: bool = True) -> None:
        """Excuse the events that only a node's lost disk held. `reused` says that a node with its name continues."""
        if reused:
            self.stock.lost_state.add(node.identity)
        verified = self._verified.pop(node.name, {})
        # The node's last write may not have been checked yet.
        own = [actor for actor, (name, _) in self.actors.items() if name == node.name]
        for bucket in self.histories:
            self._excuse_unreplicated(node, bucket, {**dict.fromkeys(own, 0), **verified.get(bucket, {})})

    def _excuse_unreplicated(
        self, node: SimReplica, bucket: str, before: Clock, kept: Mapping[int, int] = NOTHING
    ) -> Clock:
        """Excuse the events that a node held, has not `kept`, and no other disk holds. Return what survives.

        Nodes that have left do not count, because they cannot be reached and need not return. An event that only such a
        node still holds must be in the rescue file of the node that discards it. An edge node that may not write the
        bucket can never return an event, so it does not prevent the loss.
        """
        top: Clock = dict(kept)
        returnable: Clock = dict(kept)
        for other in node.others():
            if not (other.has_left or other.has_to_leave):
                durable = other.durable_clock(bucket)
                top = join(top, durable)
                if other.role_may_write(bucket):
                    returnable = join(returnable, durable)
        for actor in before:
            self.history(bucket).excuse(actor, returnable.get(actor, 0))
        node.forget_promises(bucket)
        return top

    def take_over(self, clone: SimReplica, node: SimReplica) -> None:
        """Transfer the verified state of a clone to the node that continues with its directory."""
        self._verified[node.name] = self._verified.pop(clone.name, {})

    def damage_accepted(self, node: SimReplica, checkpointed: dict[str, Clock]) -> None:
        """Check a node that started with the readable part of a corrupt WAL: it must still have its checkpoint."""
        self._verified.pop(node.name, None)
        self.stock.lost_state.add(node.identity)
        self.may_collect_alone = True  # its member list may have been in the WAL only
        for bucket in self.histories:
            clock = node.clock(bucket)
            if not covers(clock, checkpointed.get(bucket, {})):
                raise Violation(f"damage: {bucket} at {node.name} is at {clock}, checkpoint was {checkpointed[bucket]}")
            self._excuse_unreplicated(node, bucket, self._everything(bucket), clock)
            self.histories[bucket].truncate(node.private, clock.get(node.private, 0))
        for bucket in node.buckets():
            self.check_bucket(node, bucket)

    def _everything(self, bucket: str) -> Clock:
        """Return the version vector that covers every event ever written to a bucket."""
        return {actor: len(events) for actor, events in self.history(bucket).by_actor.items()}

    def check_bucket(self, node: SimReplica, bucket: str) -> None:
        """Check every row of a bucket. This runs after a restart, after a full resync, and at random."""
        clock, history = node.clock(bucket), self.history(bucket)
        for _ in history.between({}, clock):
            pass
        self._check_rows(node, bucket, clock, history.by_row)
        rows = node.rows(bucket)
        self._check_none_ahead(node, bucket, rows)
        for key, image in rows:
            if not kernels.row_dead(image) and row_name(key, image, node.actor_id) not in history.by_row:
                raise Violation(f"ghost: {bucket} at {node.name}: {key!r} was never written")
        self._verified.setdefault(node.name, {})[bucket] = dict(clock)

    def _check_none_ahead(self, node: SimReplica, bucket: str, rows: list[Row]) -> None:
        position = kernels.rows_beyond(rows, node.local_clock(bucket))
        if position >= 0:
            raise Violation(f"clock: {bucket} at {node.name}: row {rows[position][0]!r} is ahead of the version vector")

    def restarted(self, node: SimReplica, promised: dict[str, Clock]) -> None:
        """Check that a restarted replica has recovered what it promised and that all its rows are correct."""
        self.stock.restarted(node)
        for bucket, history in self.histories.items():
            history.truncate(node.private, node.clock(bucket).get(node.private, 0))
        for bucket in sorted(node.was_dropping):
            if node.has_dropped(bucket, bucket in node.was_resyncing):
                self._dropped(node, bucket)
                promised.pop(bucket, None)
        verified = self._verified.pop(node.name, {})
        for bucket, clock in promised.items():
            if bucket in node.was_resyncing and not covers(node.clock(bucket), clock):
                self._check_resync(node, bucket, verified.get(bucket, {}))
            elif not covers(node.clock(bucket), clock):
                raise Violation(f"lost: {bucket} at {node.name} restarted at {node.clock(bucket)}, promised {clock}")
        for bucket in node.buckets():
            self.check_bucket(node, bucket)

    def _check_row(self, node: SimReplica, bucket: str, row: bytes, clock: Clock) -> None:
        self.rows += 1
        try:
            image = node.row(bucket, row, self.history(bucket).is_cell(row))
        except RowDamaged:
            self._check_quarantine(node)
            return
        found = row_meaning(image, node.actor_id) if image is not None else None
        expected = self.history(bucket).expected(row, clock)
        if found != expected and not self.history(bucket).outlives_lost_deletion(row, found, clock):
            raise Violation(f"meaning: {bucket} at {node.name}: row {row!r} is {found}, should be {expected}")

    def _check_quarantine(self, node: SimReplica) -> None:
        """Check that a quarantined row is explained by an injected bit flip."""
        if not node.disk.flipped:
            raise Violation(f"damage: {node.name} quarantined a row although its disk is intact")
        self.world.count("row unreadable when judged")

    def check_queues(self, node: SimReplica) -> None:
        """Check that every queue in the engine is within its limit."""
        for name, (size, limit) in node.queues().items():
            if size > limit:
                raise Violation(f"bounds: {size} {name} at {node.name}, the limit is {limit}")

    # -- end of the run
    def agreed(self, nodes: Sequence[SimReplica], collected: bool) -> str:
        """Return "" if the replicas have converged, else what is missing. `collected` also requires no tombstones."""
        first, *others = (node for node in nodes if not node.edge)
        for node in others:
            if node.members() != first.members():
                return f"{node.name} has a different member list than {first.name}"
        for bucket, holders in self._holders(nodes).items():
            for node in holders:
                if node.access(bucket) not in (HELD, READ_ONLY):
                    return f"{bucket} is {node.access(bucket)} at {node.name}"
                if node.clock(bucket) != holders[0].clock(bucket):
                    return f"version vector of {bucket} at {node.name} differs"
        for node in nodes:
            for bucket in node.buckets():
                if not node.wants(bucket):
                    return f"{node.name} still has {bucket}, which is {node.access(bucket)}"
                dead = [image for _, image in node.rows(bucket) if kernels.row_dead(image)]
                if node.holds_damage(bucket):  # the scan above may just have found it
                    return f"corrupt rows of {bucket} at {node.name}"
                if dead and collected and not self._are_beyond_all_horizons(node, nodes, bucket, dead):
                    return f"{len(dead)} tombstones in {bucket} at {node.name}"
        return ""

    def _are_beyond_all_horizons(
        self, node: SimReplica, members: Sequence[SimReplica], bucket: str, tombstones: list[bytes]
    ) -> bool:
        """Return whether an edge node has to keep these tombstones, because its removals found no row on a server."""
        if not node.edge:
            return False
        expanded = self.history(bucket).expanded
        horizon = expanded(node.store.buckets.floor(bucket))
        servers = [other for other in members if not other.edge and other.wants(bucket)]
        if not any(covers(horizon, expanded(server.store.buckets.floor(bucket))) for server in servers):
            return False
        return not any(covers(horizon, node.actor_ids(dict(kernels.row_log_dots(image)))) for image in tombstones)

    def _holders(self, nodes: Sequence[SimReplica]) -> dict[str, list[SimReplica]]:
        """Return the nodes that should hold each bucket that has been written to."""
        return {bucket: [node for node in nodes if node.wants(bucket)] for bucket in sorted(self.histories)}

    def finish(self, nodes: Sequence[SimReplica]) -> int:
        """Check the converged state and account for every event. Return the number of excused losses."""
        for bucket, holders in self._holders(nodes).items():
            digests = {node.name: node.digest(bucket) for node in holders}
            if len(set(digests.values())) != 1:
                raise Violation(f"digest: {bucket} differs at equal version vectors: {digests}")
            for node in holders:
                self.check_bucket(node, bucket)
                live = kernels.rows_digest(list(node.rows(bucket)))
                if live != digests[node.name]:
                    raise Violation(f"digest: {bucket} at {node.name} is {digests[node.name]}, its rows say {live}")
        lost = 0
        for bucket, history in self.histories.items():
            top: Clock = {}
            for node in nodes:
                top = join(top, node.clock(bucket))
            count, wrong = history.lost(top)
            if wrong:
                raise Violation(f"lost: {'; '.join(wrong)}")
            lost += count
        return lost


def _may_leave_no_row(event: RowEvent) -> bool:
    """Return whether a replay may drop an event's row: a hand-back's own, or a reset of a cell that is gone already."""
    return event.row.startswith(hand_backs.PREFIX) or (event.kind == kernels.CELL and not event.payload)
