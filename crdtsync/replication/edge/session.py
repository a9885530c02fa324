"""One end of an edge session, and the batching of all sessions of one node."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from crdtsync.errors import EnvironmentFault
from crdtsync.replication import messages as m
from crdtsync.replication.context import NEVER, Context
from crdtsync.replication.edge.reads import Reads
from crdtsync.replication.edge.receiver import Fetch, Receiver
from crdtsync.replication.edge.rules import Channel, Rules
from crdtsync.replication.edge.sender import BATCH_BYTES, Sender
from crdtsync.replication.peers import SKEW_SAMPLES, Link

SILENT_BEATS = 3  # idle heartbeats that may be missed, on top of connect_timeout, before a link is closed
DAMAGED = "It has corrupt rows, which are being repaired."


class Batches:
    """Collects changes for a moment, so that the sessions share reads and syncs, and sends them together."""

    def __init__(self, ctx: Context, delay: float) -> None:
        self.ctx, self.delay = ctx, max(delay, ctx.settings.push_delay)
        self.reads = Reads(ctx)
        self.gathering: set[Fetch] = set()
        self.waiting: dict[Session, None] = {}
        self.send_at = NEVER

    def schedule(self) -> None:
        """Make sure that a batch is sent soon."""
        self.send_at = min(self.send_at, self.ctx.now + self.delay)

    def due(self) -> float:
        return min(self.send_at, self.reads.due())

    def tick(self) -> None:
        if self.send_at <= self.ctx.now:
            sessions, self.waiting, self.send_at = self.waiting, {}, NEVER
            try:
                for session in sessions:
                    session.send()
            finally:
                self.reads.end_batch()
        self.reads.tick()


class Session:
    """Keeps the buckets of one link in step. Its owner passes it messages and changes, and calls `beat` regularly."""

    def __init__(
        self, ctx: Context, link: Link, peer: m.Hello, request: m.EdgeRequest, rules: Rules, batches: Batches
    ) -> None:
        self.ctx, self.link, self.rules, self.batches = ctx, link, rules, batches
        self.channel = Channel(ctx, link, peer, request, batches.reads, lambda bucket: self.changed([bucket]))
        self.reports = self.channel.reports
        self.sender, self.receiver = Sender(self.channel, rules), Receiver(self.channel, rules, batches.gathering)
        self.heard_at = self.asked_at = ctx.now
        self.interval = request.interval_ms / 1000
        self._skews = deque([peer.wall_ms - ctx.wall_ms], SKEW_SAMPLES)
        self._dirty: set[str] = set()  # buckets whose state may have changed at either end
        self._deferred: set[str] = set()  # buckets with a push that waits for an answer
        self._damaged: set[str] = set()  # buckets that were reported as corrupt; no event announces their repair
        self._list_buckets()

    @property
    def skew(self) -> float:
        """The seconds by which the peer's wall clock is ahead. Delay only lowers a sample, so the greatest is best."""
        return max(self._skews) / 1000

    def _list_buckets(self) -> None:
        self.changed(filter(self.rules.shares, self.ctx.store.buckets.names()))

    # -- events
    def changed(self, buckets: Iterable[str]) -> None:
        """Note that these buckets may have changed."""
        self._dirty.update(buckets)
        self.wake()

    def wake(self) -> None:
        """Take part in the next batch, if there is anything to send."""
        if self._dirty or self.reports.wanted:
            self.batches.waiting[self] = None
            self.batches.schedule()

    def on_report(self, report: m.EdgeReport) -> list[str]:
        """Handle a report for which `reports.is_new` is true. Return the buckets whose state it changes."""
        reports, first = self.reports, not self.reports.complete
        changed = reports.receive(report, [entry for entry in report.buckets if self.rules.shares(entry.bucket)])
        self.heard_at = self.ctx.now
        self._skews.append(report.wall_ms - self.ctx.wall_ms)
        self.receiver.wanted.update(changed)
        if first and reports.complete:
            self._list_buckets()
        deferred, self._deferred = self._deferred, set()
        self.changed([*changed, *self.sender.confirm(), *deferred])
        return changed

    def on_transfer(self, message: m.Message) -> None:
        """Handle a Part, EdgeFetch or Abort. Raises PeerFault."""
        if isinstance(message, m.Part):
            self.heard_at = self.ctx.now
            self.receiver.on_part(message)
            if message.transfer != self.reports.session:
                self.receiver.fetch()
        elif isinstance(message, m.EdgeFetch):
            self.sender.on_fetch(message)
        elif isinstance(message, m.Abort):
            self.receiver.on_abort(message)
        else:
            self.ctx.counters["edge_unexpected"] += 1

    def on_moved(self) -> None:
        """Note that a large message is crossing the link. That is progress, unless it may be a failing one again."""
        self.heard_at = self.ctx.now
        if not self.channel.problems and not any(each.problem for each in self.reports.theirs.values()):
            self.ctx.counters["edge_slow_steps"] += 1

    def beat(self) -> None:
        """Repeat what may have been lost. A device also sends the heartbeat of an idle session."""
        now, receiver = self.ctx.now, self.receiver
        idle_beat = not self.rules.is_server and now >= self.asked_at + self.interval
        if idle_beat or receiver.fetches or not self.reports.settled:
            self.reports.ask()
            self.asked_at = now
        receiver.fetch()
        damaged, self._damaged = self._damaged, set()
        self.changed([*self.channel.problems, *damaged])

    def is_silent(self) -> bool:
        """Return whether the peer has not been heard for so long that the link should be closed."""
        ctx = self.ctx
        limit = ctx.settings.connect_timeout + (SILENT_BEATS * self.interval if self.reports.heard else 0)
        return ctx.now - self.heard_at - ctx.lateness.since(self.heard_at, ctx.now) > limit

    def close(self) -> None:
        """Release everything. Staged pages stay on disk for the next session."""
        self.batches.waiting.pop(self, None)
        self.sender.close()
        self.receiver.close()

    # -- sending
    def send(self) -> None:
        """Send this session's part of a batch: pushes in order of priority, a report, and fetches."""
        dirty, self._dirty, self.sender.room = self._dirty, set(), BATCH_BYTES
        for bucket in sorted(dirty, key=lambda name: (-self.channel.priority(name), name)):
            self._send_bucket(bucket)
        if self.reports.wanted and (self.reports.is_urgent or not self.reports.congested):
            self.ctx.counters["edge_reports"] += 1
            offset_ms = self.ctx.store.hybrid.offset_ms if self.rules.is_server else 0
            self.ctx.send(self.link, self.reports.take(self.ctx.wall_ms + offset_ms))
        self.receiver.wanted.update(dirty)
        self.receiver.fetch()

    def _send_bucket(self, bucket: str) -> None:
        ctx, buckets, theirs = self.ctx, self.ctx.store.buckets, self.reports.of(bucket)
        # The vectors are read before the push, so that the peer has them when the report arrives.
        with ctx.store.lock:
            clock, floor = ctx.replica.clock(bucket), self.rules.horizon(bucket, buckets.floor(bucket))
            synced = buckets.synced_clock(bucket) if clock else {}
        try:
            if not self.sender.send(bucket):
                self._deferred.add(bucket)
                self.reports.ask(urgent=False)
        except EnvironmentFault as error:
            self.channel.failed(bucket, error)
            self.sender.offered.add(bucket)
        if synced != clock:
            self.batches.reads.persist(bucket)
            self.changed([bucket])
        if clock and bucket not in self.sender.offered and ctx.replica.has(bucket, theirs.clock):
            self.channel.problems.pop(bucket, None)
        intact = ctx.replica.takes(bucket)
        if buckets.damaged(bucket):
            self._damaged.add(bucket)
        entry = m.EdgeBucket(
            bucket, clock, synced, floor, accepts=intact and self.rules.accepts(bucket),
            offers=bucket in self.sender.offered, lost=self.rules.is_lost(theirs),
            problem=self.channel.problems.get(bucket, "") if intact else DAMAGED,
        )  # fmt: skip
        self.reports.update(entry)
