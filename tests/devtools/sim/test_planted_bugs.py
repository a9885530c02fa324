"""Tests of the simulator's checkers: each injects a typical replication bug, which a few seeds must find."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

from crdtsync import kernels
from crdtsync.devtools.sim import run
from crdtsync.devtools.sim.fast_path import FastPath
from crdtsync.devtools.sim.plan import Plan, basic
from crdtsync.devtools.sim.runner import Verdict
from crdtsync.membership.records import MEMBER, Roster
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.engine import Engine
from crdtsync.replication.lost_events import LostEvents
from crdtsync.replication.replica import APPLIED, STAGED, STALE_BASE, Incoming, Replica, split_rows
from crdtsync.replication.sync.transfers import Transfers
from crdtsync.storage import recovery
from crdtsync.storage.identity import Identity
from crdtsync.storage.memtable import Memtable
from crdtsync.storage.sync import delta_apply
from crdtsync.storage.sync.delta_reader import DeltaReader
from crdtsync.storage.sync.resync import Resync
from crdtsync.storage.txn import Txn
from crdtsync.storage.wal.journal import Journal, SyncPoint
from crdtsync.storage.wal.replay import ReplayResult

Patch = pytest.MonkeyPatch


def skip_a_delta(patch: Patch) -> None:
    """A delta with several rows omits its last row, but its version vector still covers it."""
    answer = DeltaReader.read

    def buggy_read(self: DeltaReader, *args: Any) -> Any:
        given = answer(self, *args)
        columns = [] if given is None else given.parts
        if columns and columns[-1].count > 2:
            columns[-1] = split_rows(columns[-1], columns[-1].count - 1)[0]
        return given

    patch.setattr(DeltaReader, "read", buggy_read)


def overstate_the_version_vector(patch: Patch) -> None:
    """A sender's version vector is one event too high for every actor."""
    versions = DeltaReader._versions

    def buggy_versions(self: DeltaReader, held: Any) -> tuple[Any, ...]:
        target, *others = versions(self, held)
        return {actor: seq + 1 for actor, seq in target.items()}, *others

    patch.setattr(DeltaReader, "_versions", buggy_versions)


def ignore_in_a_merge(patch: Patch, is_ignored: Any) -> None:
    """Let a merge keep the local row wherever `is_ignored(mine, incoming)` holds."""
    merge = delta_apply.rows_merge

    def buggy_merge(bucket: Any, incoming: kernels.Entries, *rest: Any) -> Any:
        rows = [(key, bucket and bucket.get(key), row) for key, row in incoming.pairs()]
        kept = [(key, mine if mine is not None and is_ignored(mine, row) else row) for key, mine, row in rows]
        return merge(bucket, kernels.Entries(kept), *rest)

    patch.setattr(delta_apply, "rows_merge", buggy_merge)


def lose_removals_in_a_merge(patch: Patch) -> None:
    """A merge ignores tombstones for rows that exist locally."""
    ignore_in_a_merge(patch, lambda mine, row: kernels.row_dead(row))


def decide_ties_by_arrival(patch: Patch) -> None:
    """When two register writes have the same stamp, each replica keeps the one that it received first."""

    def tied(mine: Any, row: Any) -> bool:
        if not kernels.row_kind(mine) == kernels.row_kind(row) == kernels.LATEST:
            return False
        return bool(kernels.row_latest(mine)[0] == kernels.row_latest(row)[0])

    ignore_in_a_merge(patch, tied)


def apply_chunks_on_arrival(patch: Patch) -> None:
    """A chunk's rows become visible before the delta is complete."""
    receive = Replica.receive

    def buggy_receive(self: Replica, part: Any, staged: Incoming) -> str:
        verdict = receive(self, part, staged)
        if verdict == STAGED and part.rows.count:
            bucket = self.store.core.named.get(part.bucket)
            if bucket is not None and all(actor in self.store.core.actors.index for actor in part.rows.actors):
                self.store.applier.join(bucket, self.store.applier.local_rows(staged.rows[-1:]), {}, {}, 0)
        return verdict

    patch.setattr(Replica, "receive", buggy_receive)


def ignore_the_base(patch: Patch) -> None:
    """A delta is applied even though its base is ahead of the receiver's version vector."""
    check_delta = Replica.check_delta

    def buggy_check(self: Replica, part: Any, staged: Incoming) -> str:
        verdict = check_delta(self, part, staged)
        return APPLIED if verdict == STALE_BASE else verdict

    patch.setattr(Replica, "check_delta", buggy_check)


def reuse_an_actor_after_a_restart(patch: Patch) -> None:
    """A new incarnation reuses the previous incarnation's actor."""
    last: dict[str, int] = {}
    settle = Identity.claim_writer

    def recording_claim(self: Identity, index: int) -> None:
        settle(self, index)
        last[self._core.node] = self._core.actors.ids[index]

    def writer(self: Identity) -> int:
        before = self._core.actors.index.get(last.get(self._core.node, -1))
        return original(self) if before is None or self._core.own_actor is not None else before

    original = Identity.next_writer
    patch.setattr(Identity, "claim_writer", recording_claim)
    patch.setattr(Identity, "next_writer", writer)


def acknowledge_before_sync(patch: Patch) -> None:
    """The WAL reports a sync without performing it."""
    patch.setattr(SyncPoint, "sync", lambda self: None)


def sync_a_full_segment_once(patch: Patch) -> None:
    """Records that fill up a segment during its sync are never synced."""
    settle = Journal.settle

    def buggy_settle(self: Journal, cut: SyncPoint) -> None:
        settle(self, cut)
        if cut.segments[-1] in self._unsynced:
            self._unsynced.remove(cut.segments[-1])
            self._full.append(cut.segments[-1])

    patch.setattr(Journal, "settle", buggy_settle)


def forget_the_last_record(patch: Patch) -> None:
    """Recovery stops one record too early."""
    original = recovery.replay

    def buggy_replay(disk: Any, store: int, start: Any, apply: Callable[[bytes], None]) -> ReplayResult:
        held: list[bytes] = []
        ending = original(disk, store, start, held.append)
        for data in held[:-1]:
            apply(data)
        return ending

    patch.setattr(recovery, "replay", buggy_replay)


def collect_without_stability(patch: Patch) -> None:
    """A tombstone is garbage-collected as soon as it is durable locally."""
    patch.setattr(Replica, "stable", lambda self, bucket: self.store.buckets.synced_clock(bucket))


def collect_without_joiners(patch: Patch) -> None:
    """Garbage collection does not wait for joining nodes."""

    def members_only(roster: Roster) -> list[str]:
        return sorted(record.node for record in roster.records if record.state == MEMBER)

    patch.setattr(Roster, "counted", property(members_only))


def ignore_one_member(patch: Patch) -> None:
    """One member's announced version vectors are ignored."""
    hear = Replica.hear

    def buggy_hear(self: Replica, bucket: str, node: str, synced: Any, *more: Any, **named: Any) -> bool:
        return hear(self, bucket, node, {} if node == "n2" else synced, *more, **named)

    patch.setattr(Replica, "hear", buggy_hear)


def stamp_by_the_wall_clock(patch: Patch) -> None:
    """A register write is stamped with local time only, ignoring the stamp that it replaces."""
    patch.setattr(Txn, "stamp", lambda self, after: self._hybrid.now())
    patch.setattr(FastPath, "takes", lambda *_: False)  # the compiled fast path would stamp correctly


def miscompute_the_digest(patch: Patch) -> None:
    """The incrementally maintained digest drifts."""
    fold = Memtable.fold
    patch.setattr(Memtable, "fold", lambda self: fold(self) + (len(self.rows) == 7))


def never_time_out_transfers(patch: Patch) -> None:
    """A transfer that lost a message never times out."""
    patch.setattr(Transfers, "tick", lambda self: None)
    patch.setattr(Transfers, "due", lambda self: float("inf"))


def declare_lost_without_replies(patch: Patch) -> None:
    """Announcements sent before a query about a token count as replies to it."""
    patch.setattr(LostEvents, "_asked", lambda self, *question: float("-inf"))


def resync_needlessly(patch: Patch) -> None:
    """A member that restarts with `join` discards its state and does a full resync."""
    advertise = Membership.advertise

    def buggy_advertise(self: Membership) -> None:
        if self.ctx.settings.join and self.ctx.state == "member" and self.ctx.store.identity.start > 1:
            self.on_removed("a peer reported it as removed")
        else:
            advertise(self)

    patch.setattr(Membership, "advertise", buggy_advertise)


def write_with_a_majority_only(patch: Patch) -> None:
    """A member accepts writes only while it can reach a majority."""

    def buggy_writable(self: Engine) -> bool:
        ctx = self.ctx
        return ctx.state == "member" and 2 * (len(ctx.reachable()) + 1) > ctx.members_counted()

    patch.setattr(Engine, "writable", property(buggy_writable))


def rescue_all_but_one(patch: Patch) -> None:
    """A rescue file lacks its last row."""
    rescue = Resync.save_rescue_file

    def buggy_rescue(self: Resync, old: Any, fresh: Any, rows: Any, covered: Any) -> int:
        return rescue(self, old, fresh, rows[:-1], covered)

    patch.setattr(Resync, "save_rescue_file", buggy_rescue)


def many_slow_joins(seed: int) -> Plan:
    """Return a plan with frequent, slow joins."""
    plan = basic(seed)
    plan.nodes, plan.small_parts, plan.weather.delay = 3, True, (0.02, 0.3)
    plan.rates["join"] = 12 / plan.duration
    return plan


def long_absences(seed: int) -> Plan:
    """Return a plan in which nodes are down long enough to be evicted, and do a full resync when they return."""
    plan = basic(seed)
    plan.rates["absence"] = 2 / plan.duration
    return plan


def many_power_cuts(seed: int) -> Plan:
    """Return a plan with quickly filling segments and frequent power cuts."""
    plan = basic(seed)
    plan.batches, plan.rates["power"] = 1.0, 8 / plan.duration
    return plan


# Plans for bugs that an ordinary run rarely triggers.
PLANS = {
    sync_a_full_segment_once: many_power_cuts,
    collect_without_joiners: many_slow_joins,
    rescue_all_but_one: long_absences,
}
BUGS: tuple[tuple[Callable[[Patch], None], int, str], ...] = (
    (skip_a_delta, 3, "meaning"),
    (overstate_the_version_vector, 3, "clock|meaning"),
    (lose_removals_in_a_merge, 10, "meaning"),
    (decide_ties_by_arrival, 30, "meaning|digest"),
    (apply_chunks_on_arrival, 20, "clock|meaning"),
    (ignore_the_base, 20, "meaning|batch"),
    (reuse_an_actor_after_a_restart, 10, "dots"),
    (acknowledge_before_sync, 10, "lost|damage"),
    (sync_a_full_segment_once, 40, "lost|damage"),
    (forget_the_last_record, 10, "lost|meaning"),
    (collect_without_stability, 10, "meaning|floor|liveness|rescue"),
    (collect_without_joiners, 60, "meaning|floor"),
    (ignore_one_member, 10, "liveness"),
    (stamp_by_the_wall_clock, 20, "operation|meaning"),
    (miscompute_the_digest, 10, "digest"),
    (never_time_out_transfers, 60, "liveness"),
    (declare_lost_without_replies, 20, "tokens"),
    (rescue_all_but_one, 10, "rescue"),
    (resync_needlessly, 10, "started over"),
    (write_with_a_majority_only, 3, "refused"),
)


@pytest.mark.parametrize(
    ("plant", "within", "finding"),
    [pytest.param(*bug, id=bug[0].__name__, marks=[pytest.mark.long] if bug[1] >= 10 else []) for bug in BUGS],
)
def test_a_planted_bug_is_found(monkeypatch: Patch, plant: Callable[[Patch], None], within: int, finding: str) -> None:
    plant(monkeypatch)
    for seed in range(100, 100 + within):
        verdict: Verdict = run(seed, plan=PLANS.get(plant, basic)(seed))
        if not verdict.ok:
            assert re.match(finding, verdict.problem), verdict.summary()
            return
    pytest.fail(f"{within} seeds did not find: {plant.__doc__}")
