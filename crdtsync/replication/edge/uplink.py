"""The device's end of one session: when to replay a bucket, and when the device is level with its server."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from crdtsync.clocks.hybrid import SKEW_ALARM
from crdtsync.membership.placement import RESERVED, intersection, matches
from crdtsync.replication import messages as m
from crdtsync.replication.context import Context, log
from crdtsync.replication.edge.holdings import Holdings
from crdtsync.replication.edge.session import Batches, Session
from crdtsync.replication.peers import Link
from crdtsync.rows.packed import PackedRows

FROM_SERVER = "server"  # the sender of staged deltas; any server can continue them


class Round:
    """One round of `sync_now` on one link."""

    def __init__(self, number: int, seq: int, send: dict[str, m.Clock]) -> None:
        self.number, self.seq = number, seq  # the server's answer to report `seq` says what there is to receive
        self.send = send  # bucket -> own events that must be confirmed
        self.receive: dict[str, m.Clock] | None = None  # bucket -> events that must arrive


class Uplink:
    """An open session with a server. Implements `Rules`."""

    is_server = False

    def __init__(
        self, ctx: Context, holdings: Holdings, batches: Batches, link: Link, hello: m.Hello, request: m.EdgeRequest,
        grant: m.EdgeGrant,
    ) -> None:  # fmt: skip
        self.ctx, self.holdings, self.link, self.server = ctx, holdings, link, hello.node
        self.patterns, self.read, self.write = request.patterns, intersection(request.patterns, grant.read), grant.write
        self.members = hello.members  # the server's latest member list
        self.skew = 0.0  # seconds by which the server's clock is ahead
        self.loaded = False  # whether the device has had everything in these patterns
        self.round: Round | None = None
        self.round_done = 0
        self._level_at = float("-inf")  # when the buckets were last compared with the server's
        self._given_up: set[str] = set()  # buckets that are being replaced because every server has lost events
        self._replacing = {bucket for bucket in holdings.names() if ctx.store.resync.is_pending(bucket)}
        self._batches = batches
        self.session = Session(ctx, link, hello, request, self, batches)
        self.reports = self.session.reports
        self._count_rescue_files()

    # -- Rules
    def shares(self, bucket: str) -> bool:
        return matches(self.read, bucket) and not bucket.startswith(RESERVED)

    def may_send(self, bucket: str) -> bool:
        return self.shares(bucket) and matches(self.write, bucket)

    def accepts(self, bucket: str) -> bool:
        return self.shares(bucket)

    def horizon(self, bucket: str, floor: m.Clock) -> m.Clock:
        return floor

    def is_lost(self, theirs: m.EdgeBucket) -> bool:
        return False

    def spool_sender(self, bucket: str) -> str:
        full = not self.ctx.replica.clock(bucket) or self.ctx.store.spool.cursor(bucket, "") is not None
        return "" if full else FROM_SERVER

    def sending(self, bucket: str, chunks: Sequence[PackedRows], base: m.Clock, target: m.Clock) -> None:
        self.ctx.store.replay.note_sent(bucket, chunks, base, target)

    def admits(self, last: m.Part, staged: Sequence[Any]) -> bool:
        store = self.ctx.store
        return store.resync.is_pending(last.bucket) or not store.replay.must_send_first(
            last.bucket, staged, last.target
        )

    def outdates(self, last: m.Part, staged: Sequence[Any]) -> bool:
        pending = self.ctx.store.resync.is_pending(last.bucket)
        return not pending and self._needs_new_hand_back(last.bucket, last.target, last.floor, staged)

    def _needs_new_hand_back(self, bucket: str, clock: m.Clock, floor: m.Clock, staged: Sequence[Any] = ()) -> bool:
        """Return whether the server has got more of the lost events since an unsent hand-back was made."""
        return self.may_send(bucket) and self.ctx.store.replay.hand_backs.excludes(bucket, clock, floor, staged)

    def applied(self, last: m.Part) -> None:
        ctx, bucket = self.ctx, last.bucket
        self.holdings.confirm(bucket, last.target)
        self.holdings.note_level(bucket)
        if bucket in self._replacing:
            self._replacing.discard(bucket)
            self._given_up.discard(bucket)
            if self.may_send(bucket):
                self.holdings.reconfirm(bucket, last.target, last.floor)
            self._batches.reads.forget(bucket)
            ctx.counters["buckets_replayed"] += 1
            ctx.notify("replayed", bucket=bucket)
            if rescued := ctx.replica.last_applied.rescued:
                ctx.notify("rescued", bucket=bucket, rows=rescued)
                self._count_rescue_files()

    # -- reports
    def _count_rescue_files(self) -> None:
        """Have the reports say how many rescue files wait here, because nobody may be watching the device."""
        self.reports.rescue_files = self.ctx.store.replay.rescue_files()

    def on_report(self, report: m.EdgeReport) -> None:
        """Handle a report for which `reports.is_new` is true."""
        was_complete = self.reports.complete
        changed = self.session.on_report(report)
        if self.reports.complete and not was_complete:
            for bucket in filter(self.may_send, self.holdings.names()):  # others could stay pending for ever
                self.holdings.reconfirm(bucket, self.reports.of(bucket).clock, self.reports.of(bucket).floor)
        for bucket in changed:
            theirs = self.reports.of(bucket)
            self.holdings.confirm(bucket, theirs.synced)
            self._review(bucket)
            self.ctx.store.replay.note_acknowledged(bucket, theirs.synced)
        self._note_skew()
        if not report.more and self.ctx.now >= self._level_at + self.ctx.settings.heartbeat_interval / 2:
            self._note_level()

    def _note_skew(self) -> None:
        ctx = self.ctx
        before, self.skew = self.skew, self.session.skew
        if abs(before) <= SKEW_ALARM < abs(self.skew):
            ctx.counters["clock_skew_alarm"] += 1
            ctx.notify("skew", node=self.server, seconds=self.skew)

    def beat(self) -> None:
        """Do the periodic work."""
        self.holdings.renew(self.server)
        self._count_rescue_files()
        self.session.beat()
        for bucket in self.holdings.names():
            if self.shares(bucket):  # again, since a local write or a full disk may have changed the outcome
                if self.holdings.unconfirmed(bucket):
                    self.holdings.confirm(bucket, self.reports.of(bucket).synced)
                self._review(bucket)

    def _review(self, bucket: str) -> None:
        """Mark a bucket for replacement if deltas can no longer bring it up to date."""
        ctx, store, theirs = self.ctx, self.ctx.store, self.reports.of(bucket)
        if theirs.lost and bucket not in self._given_up and self._is_ahead(theirs):
            if self.may_send(bucket):
                store.replay.begin(bucket, hand_back=True)
            else:
                store.resync.begin(bucket)
            self._given_up.add(bucket)
            self._replace(bucket, "has events that every server has lost")
        elif not ctx.replica.clock(bucket):
            return
        elif not ctx.replica.has(bucket, theirs.floor):
            ctx.counters["below_floor"] += 1
            store.replay.begin(bucket, read_only=not self.may_send(bucket))
            self._replace(bucket, f"is behind the GC horizon of {self.server}")
        elif store.buckets.damaged(bucket):
            store.replay.begin(bucket, read_only=not self.may_send(bucket))
            self._replace(bucket, "has corrupt rows")
        elif self._needs_new_hand_back(bucket, theirs.clock, theirs.floor):
            store.replay.begin(bucket)
            self._replace(bucket, f"has lost events of which {self.server} has got some meanwhile")

    def _is_ahead(self, theirs: m.EdgeBucket) -> bool:
        """Return whether the server's `lost` still holds, and is not about own changes that only lack the right."""
        store, bucket, implies = self.ctx.store, theirs.bucket, self.ctx.replica.implies
        if not implies(bucket, theirs.clock, store.buckets.floor(bucket)):
            return True
        clock = store.buckets.clock(bucket)
        if self.may_send(bucket) or implies(bucket, theirs.clock, clock):
            return False
        # An actor without a name, as after a full disk, is likely a server's. If not, a rescue file gets its writes.
        named = {actor: seq for actor, seq in clock.items() if store.identity.node_of(actor)}
        return not self.holdings.unconfirmed(bucket, named)

    def _replace(self, bucket: str, reason: str) -> None:
        log.warning("%s: bucket %r %s, and is fetched again", self.ctx.store.node, bucket, reason)
        self._replacing.add(bucket)
        self.session.changed([bucket])
        self.ctx.store.spool.drop(bucket, FROM_SERVER)

    # -- staleness and rounds
    def _has(self, bucket: str, events: m.Clock) -> bool:
        return not self.ctx.store.resync.is_pending(bucket) and self.ctx.replica.has(bucket, events)

    def ahead(self) -> list[str]:
        """Return the buckets in which the server lacks events below the GC horizon, so that it can take no delta."""
        floor, implies = self.ctx.store.buckets.floor, self.ctx.replica.implies
        shared = filter(self.shares, self.holdings.names()) if self.reports.complete else ()
        reported = ((bucket, self.reports.of(bucket)) for bucket in shared)
        return [b for b, theirs in reported if not theirs.lost and not implies(b, theirs.clock, floor(b))]

    def behind(self) -> list[str]:
        """Return the buckets of which the server has reported more than is here."""
        return [bucket for bucket, theirs in self.reports.theirs.items() if not self._has(bucket, theirs.clock)]

    def _note_level(self) -> None:
        """Record which buckets and patterns have all that the server had at its latest report."""
        holdings, behind, self._level_at = self.holdings, self.behind(), self.ctx.now
        for bucket in self.reports.theirs.keys() - behind:
            if self.reports.theirs[bucket].clock:
                holdings.note_level(bucket)
        copied = holdings.saved.synced_at
        times = {
            pattern: min((copied.get(b, 0) for b in behind if matches((pattern,), b)), default=self.ctx.wall_ms)
            for pattern in self.read
        }
        self.loaded = all(times.values())
        holdings.note_loaded({pattern: at for pattern, at in times.items() if at})

    def advance(self, asked: int) -> None:
        """Check what the latest event has completed, and start round `asked` once the one before is done."""
        if not self.reports.complete:
            return
        if not self.loaded and not self._any_uncopied(self.reports.theirs):
            self._note_level()
        if self.round is not None and self._is_done(self.round):
            self.round_done, self.round = self.round.number, None
            self._note_level()
        if self.round is None and self.round_done < asked:
            send = {bucket: self.holdings.own(bucket) for bucket in self.holdings.names() if self.may_send(bucket)}
            self.round = Round(asked, self.reports.ask(), send)
            self.session.changed(send)

    def has_received(self, number: int) -> bool:
        """Return whether all that the server had in this round has arrived. Its uploads may still be under way."""
        round = self.round
        return self.round_done >= number or (round is not None and round.number >= number and round.receive == {})

    def _any_uncopied(self, buckets: Iterable[str]) -> bool:
        copied = self.holdings.saved.synced_at
        return any(b not in copied and not self._has(b, self.reports.of(b).clock) for b in buckets)

    def _is_done(self, round: Round) -> bool:
        if self.reports.answered < round.seq:
            return False
        if round.receive is None:
            round.receive = {bucket: theirs.clock for bucket, theirs in self.reports.theirs.items()}
        round.receive = {b: events for b, events in round.receive.items() if not self._has(b, events)}
        round.send = {b: events for b, events in round.send.items() if self.holdings.unconfirmed(b, events)}
        return not round.receive and not round.send
