"""Changes to the buckets that this node holds: `set_buckets`, the `buckets` setting, drops, and a leaver's handover.

The node's `Holding` is in its member record. A pattern is first wanted and then ready; `loading` does the work between.
A bucket that is ready and no longer wanted is being dropped: it takes no local writes, and otherwise replicates.

RULE: a copy is given up only when a holder that stays has on disk what this node had when it stopped writing. For what
arrives later, its sender is still responsible.
RULE: if the last holders of a bucket all drop it or leave, the one with the least name keeps it.

After a drop the node writes under a new actor, since the bucket may come back without the old actor's last events.
A record that ends a holder travels with the complete member list, so that a node which stops waiting for that holder
knows who is loading from it. A store without a cluster keeps all its buckets, because its single actor would repeat
sequence numbers in a bucket that came back.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from crdtsync.errors import LastHolder, MembershipMisuse, Misuse
from crdtsync.membership.placement import (
    ABSENT,
    FULL,
    LOADING,
    RESERVED,
    TOO_MANY,
    access_of,
    check_patterns,
    holds_everything,
    intersection,
    listing,
    matches,
    normalized,
    partition_patterns,
    subsumes,
)
from crdtsync.membership.records import EVERYTHING, Holding, Patterns
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.loading import Loader
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.cluster.queries import ASK_AGAIN, Queries
from crdtsync.replication.context import NEVER, Context, log

STEP = ASK_AGAIN  # seconds between steps while a change is under way; an answer or a finished pull brings one at once
SETTING_RETRY = 1.0  # seconds between attempts to apply a `buckets` setting that has been refused


class Holdings:
    """Owns this node's holding."""

    def __init__(
        self,
        ctx: Context,
        membership: Membership,
        queries: Queries,
        loader: Loader,
        *,
        on_ready: Callable[[str], None],
        on_dropped: Callable[[str], None],
    ) -> None:
        """The callbacks get the name of a bucket that has finished loading, or that has been deleted here."""
        self.ctx, self.membership, self.queries, self.loader = ctx, membership, queries, loader
        self.on_ready, self.on_dropped = on_ready, on_dropped
        self.step_at = NEVER
        self.forced = False  # whether buckets that no other member wants may be given up
        self.handed_over = False  # while leaving: whether every bucket has been released
        self.problem = ""  # why the `buckets` setting is not in effect yet
        self._saved = ctx.store.holdings.saved_patterns()
        # RULE: the setting applies once, when it differs from the last one applied. Without it, nothing changes.
        setting = normalized(ctx.settings.buckets)
        self._setting = setting if setting and setting != self._saved.get("setting") else None
        self._seen = ctx.replica.placement()
        if ctx.me() is None and (self._setting or "wanted" in self._saved or partition_patterns(self._local())):
            wanted = self._saved.get("wanted", EVERYTHING)
            wanted = self._with_partitions(self._setting, wanted) if self._setting else wanted
            self._hold_alone([*wanted, *self._local()])

    def start(self) -> None:
        """Resume the changes that are under way, after a start or a bootstrap."""
        self.reset()
        if self.ctx.state == states.MEMBER and self.ctx.me() is not None:
            ctx, wanted = self.ctx, self._holding().wanted
            added = [*(self._setting or ()), *self._unnamed_partitions()]
            wider = normalized([*wanted, *added])  # narrowing waits for a current member list
            if wider != wanted and ctx.replica.placement().fits(ctx.store.node, wider, ctx.settings.message_bytes_max):
                self._publish(wanted=wider)
            self._note_owed()

    def reset(self) -> None:
        """Forget the progress of loads and handovers."""
        self.forced = self.handed_over = False
        self.loader.reset()
        self.queries.new_round({})

    # -- reading
    @property
    def holds_all(self) -> bool:
        """Whether every bucket but the partitions is held, and stays so until `set_buckets` or a bootstrap."""
        return holds_everything(self.ctx.replica.holding()) and (self._setting is None or "*" in self._setting)

    def _holding(self) -> Holding:
        return self.ctx.replica.holding() or FULL

    def _local(self) -> list[str]:
        return [name for name in self.ctx.store.buckets.names() if not name.startswith(RESERVED)]

    def _unnamed_partitions(self) -> list[str]:
        """Return the local partitions that this node's patterns lack, as after the restore of a backup."""
        return [name for name in partition_patterns(self._local()) if self.ctx.replica.access(name) == ABSENT]

    def _with_partitions(self, setting: Patterns, wanted: Patterns) -> Patterns:
        """Return a new setting with the partitions in `wanted`. RULE: it removes only those that the last one added."""
        before = self._saved.get("setting", ())
        return normalized([*setting, *(pattern for pattern in partition_patterns(wanted) if pattern not in before)])

    def _others(self) -> dict[str, Holding]:
        return self.ctx.replica.placement().others(self.ctx.store.node)

    def _last_held(self, wanted: Patterns) -> list[str]:
        """Return the complete local copies that neither `wanted` nor another member wants."""
        anyone = [*wanted, *(pattern for one in self._others().values() for pattern in one.wanted)]
        return [name for name in self._local() if self.ctx.replica.has_copy(name) and not matches(anyone, name)]

    def join_holding(self) -> Holding | None:
        """Return what to ask a sponsor for, or None for everything. RULE: a join gives up no local bucket."""
        holding = self._holding()
        patterns = self._with_partitions(self._setting, holding.wanted) if self._setting else holding.wanted
        wanted = normalized([*patterns, *self._local()])
        return None if wanted == EVERYTHING and not holding.drops else Holding(wanted, (), 0, holding.drops)

    def status(self) -> dict[str, Any]:
        """Return what a change is waiting for, and the buckets that have lost their last holder."""
        owed = [bucket for bucket in self.queries.owed if bucket not in self.queries.confirmed]
        owed = owed if self.ctx.replica.placement().partial else []
        return {
            "to_copy": list(self.loader.pending), "to_hand_over": owed,
            "waits_for": sorted({*self.loader.waits_for, *self._wanting(owed)}),
            "lost": self.ctx.replica.placement().lost(), "setting_problem": self.problem,
        }  # fmt: skip

    def _wanting(self, buckets: list[str]) -> list[str]:
        return [node for node, one in self._others().items() if any(matches(one.wanted, name) for name in buckets)]

    # -- requests
    def set_buckets(self, patterns: Iterable[str] | None, force: bool) -> None:
        """Begin to hold exactly these patterns; see `Engine.set_buckets`."""
        ctx, wanted = self.ctx, check_patterns(patterns)
        if ctx.state != states.MEMBER:
            raise MembershipMisuse(f"{ctx.store.node} is {ctx.state} and cannot change its buckets.")
        self._check_fits(wanted)
        if ctx.me() is not None:
            self._change(wanted, force)
            return
        self._check_giving_up(wanted, force)
        if given_up := self._last_held(wanted):  # its one actor would repeat sequence numbers if the bucket came back
            text = f"{ctx.store.node} belongs to no cluster, so it cannot drop {listing(given_up)}."
            raise MembershipMisuse(text, hint="Delete the keys instead, or add a member first.")
        self._hold_alone(wanted)
        ctx.notify("placement")

    def _hold_alone(self, patterns: Iterable[str]) -> None:
        """Set the holding of a store that has no member record yet."""
        wanted = normalized(patterns)
        self._save(wanted=wanted)
        self.ctx.replica.alone = None if wanted == EVERYTHING else Holding(wanted, wanted)

    def _save(self, **lists: Patterns) -> None:
        """Save pattern lists, and mark the setting as applied."""
        saved = self._saved | lists | ({"setting": self._setting} if self._setting else {})
        if saved != self._saved:
            self.ctx.store.holdings.save_patterns(saved)
        self._saved, self._setting, self.problem = saved, None, ""

    def _check_fits(self, wanted: Patterns) -> None:
        if not self.ctx.replica.placement().fits(self.ctx.store.node, wanted, self.ctx.settings.message_bytes_max):
            raise MembershipMisuse(f"The buckets cannot be changed: {TOO_MANY}.", hint='Use "prefix*" patterns.')

    def _check_giving_up(self, wanted: Patterns, force: bool) -> None:
        """Raise unless the local buckets outside `wanted` can be handed over, or `force` is set."""
        ctx = self.ctx
        if force:
            return
        if last := self._last_held(wanted):
            raise LastHolder(f"{ctx.store.node} is the last holder of {listing(last)}.")
        if rows := [b for b in self._local() if ctx.replica.access(b) == LOADING and not matches(wanted, b)]:
            text = f"{ctx.store.node} is still loading {listing(rows)}, and may have rows that no other member has."
            raise MembershipMisuse(text, hint="Wait until the copy is complete, or use force to discard those rows.")

    def _change(self, wanted: Patterns, force: bool) -> None:
        with self.ctx.store.lock:  # or a write could create a bucket after the check
            self._check_giving_up(wanted, force)
            if wanted != self._holding().wanted:
                self._publish(wanted=wanted)
        self.forced = force
        self._save()  # first, or a failure would be retried without a pause
        self._note_owed()

    def leave(self, force: bool) -> None:
        """Begin to leave. Raises MembershipMisuse, and LastHolder unless `force` is set."""
        self.membership.check_leave()
        self._check_giving_up((), force)
        self.membership.leave()
        self.forced, self.handed_over = force, False
        self._note_owed()

    # -- the record
    def _publish(self, **changes: Any) -> None:
        """Store and send a changed holding, and delete the local buckets that this makes absent."""
        ctx, store, mine, old = self.ctx, self.ctx.store, self.ctx.me(), self._holding()
        assert mine is not None
        new = msgspec.structs.replace(old, serial=old.serial + 1, **changes)
        with store.lock:
            local = sorted({*store.buckets.names(), *store.staging.names(), *self.loader.transfers.asked})
            gone = [name for name in local if access_of(new, name) == ABSENT != access_of(old, name)]
            if gone or not all(subsumes(new.ready, pattern) for pattern in old.ready):
                new = msgspec.structs.replace(new, drops=old.drops + 1)
            record = msgspec.structs.replace(mine, holding=new, start=store.identity.start)
            if new.drops != old.drops:
                store.holdings.drop(gone, record)
                for link in ctx.links.values():  # peers discard this node's vectors
                    link.sent_clocks.clear()
        for bucket in gone:
            log.info("%s: dropped bucket %r", store.node, bucket)
            ctx.counters["buckets_dropped"] += 1
            self.loader.copied.discard(bucket)
            self.on_dropped(bucket)
        self.membership.put(record)
        for bucket in local:
            if access_of(old, bucket) == LOADING and matches(new.ready, bucket):
                ctx.counters["buckets_loaded"] += 1
                self.on_ready(bucket)
        if (new.wanted, new.drops) != (old.wanted, old.drops):
            self._note_owed()

    def _note_owed(self) -> None:
        """Begin a round of queries with the vectors of the buckets that this node is giving up."""
        ctx, holding, owed = self.ctx, self._holding(), self.queries.owed
        staying = () if ctx.state == states.LEAVING else holding.wanted
        going = [name for name in self._local() if matches(holding.ready, name) and not matches(staying, name)]
        self.queries.new_round({name: owed.get(name) or ctx.store.buckets.clock(name) for name in going})
        self.step_at = ctx.now

    def notice(self) -> None:
        """React to a changed member list. The engine calls this after every event."""
        placement, before = self.ctx.replica.placement(), self._seen
        if placement is before:
            return
        self._seen = placement
        if placement.partial or before.partial:
            self.step_at = self.ctx.now
            if placement.outline != before.outline:
                self.ctx.notify("placement")

    # -- steps
    def wake(self) -> None:
        """Take the next step at once."""
        self.step_at = self.ctx.now

    def due(self) -> float:
        return self.step_at

    def tick(self) -> None:
        ctx = self.ctx
        if ctx.now < self.step_at:
            return
        self.step_at = ctx.now + SETTING_RETRY  # the retry time if this step fails on a full disk
        if ctx.is_active() and ctx.state == states.LEAVING and ctx.replica.placement().partial:
            self._step_leaving()
        elif ctx.is_active() and ctx.state == states.MEMBER:
            self._apply_setting()
            if ready := self.loader.step(self._holding()):
                self._publish(ready=normalized([*self._holding().ready, *ready]))
            self._step_dropping()
        holding = self._holding()
        handing_over = ctx.state == states.LEAVING and ctx.replica.placement().partial and not self.handed_over
        if ctx.is_active() and (handing_over or (ctx.state == states.MEMBER and holding.wanted != holding.ready)):
            self.step_at = ctx.now + STEP
        elif not (self._setting and ctx.is_active()):
            self.step_at = NEVER

    def _apply_setting(self) -> None:
        """Narrow the holding to a changed setting, except for the buckets that no other member wants."""
        ctx, setting = self.ctx, self._setting
        if setting is None or ctx.me() is None:
            return
        if self._others() and not any(peer.announced for peer in ctx.partners()):
            self.problem, self.step_at = "No other member has been reached yet.", ctx.now + STEP
            return
        setting = self._with_partitions(setting, self._holding().wanted)
        try:
            self._check_fits(setting)
            with ctx.store.lock:
                kept = self._last_held(setting)
                self._change(normalized([*setting, *kept]), force=False)
        except Misuse as error:
            if self.problem != error.message:
                log.error("%s: the buckets setting is not applied yet: %s", ctx.store.node, error.message)
            self.problem = error.message
            return
        self._report_kept(kept)
        ctx.notify("placement")

    def _report_kept(self, buckets: list[str]) -> None:
        if buckets:
            self.ctx.counters["buckets_kept"] += len(buckets)
            log.warning("%s: keeps %s, which no other member holds", self.ctx.store.node, listing(buckets))

    def _unreleased(self) -> tuple[list[str], list[str]]:
        """Return the buckets that wait for a confirmation, and those that force gives up without one."""
        waiting = [bucket for bucket in self.queries.owed if bucket not in self.queries.confirmed]
        lost = [bucket for bucket in waiting if self.forced and not self._wanting([bucket])]
        waiting = [bucket for bucket in waiting if bucket not in lost]
        holders = self._wanting(waiting)
        self.queries.ask(holders)
        linked = {peer.node for peer in self.ctx.partners()}
        self.queries.seek(self._wanting([name for name in waiting if linked.isdisjoint(self._wanting([name]))]))
        return waiting, lost

    def _with_lost(self, lost: list[str]) -> Patterns:
        return self.ctx.replica.placement().still_lost(self.ctx.store.node, lost)

    def _step_dropping(self) -> None:
        holding, me = self._holding(), self.ctx.store.node
        going = [pattern for pattern in holding.ready if not subsumes(holding.wanted, pattern)]
        if not going:
            return
        waiting, lost = self._unreleased()
        lesser = [pattern for node, one in self._others().items() if node < me for pattern in one.ready]
        if kept := [name for name in waiting if not self._wanting([name]) and not matches(lesser, name)]:
            self._publish(wanted=normalized([*holding.wanted, *kept]))
            self._report_kept(kept)
        elif done := [pattern for pattern in going if not any(matches((pattern,), name) for name in waiting)]:
            ready = [*(p for p in holding.ready if p not in done), *intersection(done, holding.wanted)]
            self._publish(ready=normalized(ready), lost=self._with_lost([name for name in lost if matches(done, name)]))

    def _step_leaving(self) -> None:
        if self.handed_over:
            return
        waiting, lost = self._unreleased()
        if not waiting:
            if lost:
                self._publish(lost=self._with_lost(lost))
            self.handed_over = True
            return
        staying = [pattern for node, one in self._others().items() if self._stays(node) for pattern in one.wanted]
        kept = [name for name in waiting if not matches(staying, name)]
        if kept and not self.membership.has_asked_to_leave:
            self.membership.stay(f"the other holders of {listing(kept)} have given it up")
            self.forced = False
            self._note_owed()

    def _stays(self, node: str) -> bool:
        """Return whether a leaving node can expect that member to stay: it is not leaving, or has a lesser name."""
        record = self.ctx.record(node)
        life = record and (record.epoch, record.start)
        if self.membership.leavers.get(node) == life:
            return False
        return node < self.ctx.store.node or self.queries.leavers.get(node) != life
