"""The judges are judged: each bug that such systems have had is planted, and the oracles must find it soon."""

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

pytestmark = pytest.mark.skipif(kernels.IMPLEMENTATION != "native", reason="what finds bugs is the same on both")
Patch = pytest.MonkeyPatch


def skip_a_delta(patch: Patch) -> None:
    """A transfer of several rows leaves its last one out, and claims all the same."""
    answer = DeltaReader.read

    def forgetful(self: DeltaReader, *args: Any) -> Any:
        given = answer(self, *args)
        columns = [] if given is None else given.parts
        if columns and columns[-1].count > 2:
            columns[-1] = split_rows(columns[-1], columns[-1].count - 1)[0]
        return given

    patch.setattr(DeltaReader, "read", forgetful)


def claim_too_much(patch: Patch) -> None:
    """A sender claims one event more of everybody than it holds."""
    claim = Replica._final_fields

    def boastful(self: Replica, answer: Any) -> dict[str, Any]:
        claimed = claim(self, answer)
        return claimed | {"target": {actor: seq + 1 for actor, seq in claimed["target"].items()}}

    patch.setattr(Replica, "_final_fields", boastful)


def lose_removals_in_a_merge(patch: Patch) -> None:
    """A row that was removed elsewhere stays as it is."""
    merge = delta_apply.rows_merge

    def stubborn(keys: Any, current: list[Any], incoming: list[Any], *rest: Any) -> Any:
        pairs = zip(current, incoming, strict=True)
        return merge(keys, current, [m if m is not None and kernels.row_dead(row) else row for m, row in pairs], *rest)

    patch.setattr(delta_apply, "rows_merge", stubborn)


def decide_ties_by_arrival(patch: Patch) -> None:
    """Of two register writes with one stamp each replica keeps the one that it had first."""
    merge = delta_apply.rows_merge

    def tied(mine: Any, row: Any) -> bool:
        if mine is None or not kernels.row_kind(mine) == kernels.row_kind(row) == kernels.LATEST:
            return False
        return bool(kernels.row_latest(mine)[0] == kernels.row_latest(row)[0])

    def partial(keys: Any, current: list[Any], incoming: list[Any], *rest: Any) -> Any:
        pairs = zip(current, incoming, strict=True)
        return merge(keys, current, [m if tied(m, row) else row for m, row in pairs], *rest)

    patch.setattr(delta_apply, "rows_merge", partial)


def apply_parts_as_they_come(patch: Patch) -> None:
    """Rows of a part are shown before the transfer is whole."""
    receive = Replica.receive

    def hasty(self: Replica, part: Any, staged: Incoming) -> str:
        verdict = receive(self, part, staged)
        if verdict == STAGED and part.rows.count:
            bucket = self.store.core.named.get(part.bucket)
            if bucket is not None and all(actor in self.store.core.actors.index for actor in part.rows.actors):
                self.store.applier.join(bucket, self.store.applier.local_rows(staged.rows[-1:]), {}, {}, 0)
        return verdict

    patch.setattr(Replica, "receive", hasty)


def ignore_the_base(patch: Patch) -> None:
    """A transfer that starts beyond what is held is taken all the same."""
    check_delta = Replica.check_delta

    def careless(self: Replica, part: Any, staged: Incoming) -> str:
        verdict = check_delta(self, part, staged)
        return APPLIED if verdict == STALE_BASE else verdict

    patch.setattr(Replica, "check_delta", careless)


def reuse_an_actor_after_a_restart(patch: Patch) -> None:
    """A start goes on under the actor of the start before."""
    last: dict[str, int] = {}
    settle = Identity.claim_writer

    def thrifty(self: Identity, index: int) -> None:
        settle(self, index)
        last[self._core.node] = self._core.actors.ids[index]

    def writer(self: Identity) -> int:
        before = self._core.actors.index.get(last.get(self._core.node, -1))
        return original(self) if before is None or self._core.own_actor is not None else before

    original = Identity.next_writer
    patch.setattr(Identity, "claim_writer", thrifty)
    patch.setattr(Identity, "next_writer", writer)


def acknowledge_before_sync(patch: Patch) -> None:
    """The journal says that it is on the disk, and is not."""
    patch.setattr(SyncPoint, "sync", lambda self: None)


def sync_a_full_segment_once(patch: Patch) -> None:
    """What comes into a segment while it is synced, and fills it up, is never synced."""
    settle = Journal.settle

    def content(self: Journal, cut: SyncPoint) -> None:
        settle(self, cut)
        if cut.segments[-1] in self._unsynced:
            self._unsynced.remove(cut.segments[-1])
            self._full.append(cut.segments[-1])

    patch.setattr(Journal, "settle", content)


def forget_the_last_record(patch: Patch) -> None:
    """Recovery stops one record too early."""
    original = recovery.replay

    def short(disk: Any, store: int, start: Any, apply: Callable[[bytes], None]) -> ReplayResult:
        held: list[bytes] = []
        ending = original(disk, store, start, held.append)
        for data in held[:-1]:
            apply(data)
        return ending

    patch.setattr(recovery, "replay", short)


def collect_without_stability(patch: Patch) -> None:
    """A dead row goes as soon as it is on this disk."""
    patch.setattr(Replica, "stable", lambda self, bucket: self.store.buckets.synced_clock(bucket))


def collect_without_joiners(patch: Patch) -> None:
    """Collection does not wait for who is getting in."""

    def members_only(roster: Roster) -> list[str]:
        return sorted(record.node for record in roster.records if record.state == MEMBER)

    patch.setattr(Roster, "counted", property(members_only))


def count_one_member_never(patch: Patch) -> None:
    """What one member announces is taken for nothing."""
    hear = Replica.hear

    def deaf(self: Replica, bucket: str, node: str, synced: Any, members: Any = ()) -> bool:
        return hear(self, bucket, node, {} if node == "n2" else synced, members)

    patch.setattr(Replica, "hear", deaf)


def stamp_by_the_wall_clock(patch: Patch) -> None:
    """A register is stamped by local time alone, not after what it replaces."""
    patch.setattr(Txn, "stamp", lambda self, after: self._hybrid.now())
    patch.setattr(FastPath, "takes", lambda *_: False)  # compiled code has a stamp of its own, and would be right


def lose_count_of_the_digest(patch: Patch) -> None:
    """The digest that is kept up to date is not."""
    fold = Memtable.fold
    patch.setattr(Memtable, "fold", lambda self: fold(self) + (len(self.rows) == 7))


def wait_for_ever(patch: Patch) -> None:
    """A transfer of which a message was lost is never given up."""
    patch.setattr(Transfers, "tick", lambda self: None)
    patch.setattr(Transfers, "due", lambda self: float("inf"))


def call_lost_unheard(patch: Patch) -> None:
    """What members said before somebody asked for a token counts as their answer."""
    patch.setattr(LostEvents, "_asked", lambda self, *question: float("-inf"))


def start_over_for_nothing(patch: Patch) -> None:
    """A member that was started with `join` gives its state up, and gets in again."""
    advertise = Membership.advertise

    def modest(self: Membership) -> None:
        if self.ctx.settings.join and self.ctx.state == "member" and self.ctx.store.identity.start > 1:
            self.on_removed("it was told to join")
        else:
            advertise(self)

    patch.setattr(Membership, "advertise", modest)


def write_with_a_majority_only(patch: Patch) -> None:
    """A member takes writes only while it reaches more than half of the others."""

    def careful(self: Engine) -> bool:
        ctx = self.ctx
        return ctx.state == "member" and 2 * (len(ctx.reachable()) + 1) > ctx.members_counted()

    patch.setattr(Engine, "writable", property(careful))


def rescue_all_but_one(patch: Patch) -> None:
    """A rescue file lacks its last row."""
    rescue = Resync.save_rescue_file
    patch.setattr(Resync, "save_rescue_file", lambda self, old, rows, covered: rescue(self, old, rows[:-1], covered))


def joins_in_a_crowd(seed: int) -> Plan:
    """A plan in which nodes come all the time, and take long to get in."""
    plan = basic(seed)
    plan.nodes, plan.small_parts, plan.weather.delay = 3, True, (0.02, 0.3)
    plan.rates["join"] = 12 / plan.duration
    return plan


def long_absences(seed: int) -> Plan:
    """A plan in which nodes are away for so long that they are evicted, and start over when they are back."""
    plan = basic(seed)
    plan.rates["absence"] = 2 / plan.duration
    return plan


def many_power_cuts(seed: int) -> Plan:
    """A plan in which segments fill up quickly, and the power goes again and again."""
    plan = basic(seed)
    plan.batches, plan.rates["power"] = 1.0, 8 / plan.duration
    return plan


# for bugs that an ordinary run seldom gives an occasion
PLANS = {
    sync_a_full_segment_once: many_power_cuts,
    collect_without_joiners: joins_in_a_crowd,
    rescue_all_but_one: long_absences,
}
BUGS: tuple[tuple[Callable[[Patch], None], int, str], ...] = (
    (skip_a_delta, 3, "meaning"),
    (claim_too_much, 3, "clock|meaning"),
    (lose_removals_in_a_merge, 10, "meaning"),
    (decide_ties_by_arrival, 30, "meaning|digest"),
    (apply_parts_as_they_come, 20, "clock|meaning"),
    (ignore_the_base, 20, "meaning|batch"),
    (reuse_an_actor_after_a_restart, 10, "dots"),
    (acknowledge_before_sync, 10, "lost|damage"),
    (sync_a_full_segment_once, 40, "lost|damage"),
    (forget_the_last_record, 10, "lost|meaning"),
    (collect_without_stability, 10, "meaning|floor|liveness|rescue"),
    (collect_without_joiners, 60, "meaning|floor"),
    (count_one_member_never, 10, "liveness"),
    (stamp_by_the_wall_clock, 20, "operation|meaning"),
    (lose_count_of_the_digest, 10, "digest"),
    (wait_for_ever, 60, "liveness"),
    (call_lost_unheard, 20, "tokens"),
    (rescue_all_but_one, 10, "rescue"),
    (start_over_for_nothing, 10, "started over"),
    (write_with_a_majority_only, 3, "refused"),
)


@pytest.mark.parametrize(("plant", "within", "finding"), BUGS, ids=[bug[0].__name__ for bug in BUGS])
def test_a_planted_bug_is_found(monkeypatch: Patch, plant: Callable[[Patch], None], within: int, finding: str) -> None:
    plant(monkeypatch)
    for seed in range(100, 100 + within):
        verdict: Verdict = run(seed, plan=PLANS.get(plant, basic)(seed))
        if not verdict.ok:
            assert re.match(finding, verdict.problem), verdict.summary()
            return
    pytest.fail(f"{within} seeds did not find: {plant.__doc__}")
