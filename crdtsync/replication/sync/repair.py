"""Repair of corrupt rows from a member that covers their events. If no member can help, the node resyncs.

A bucket with quarantined rows neither sends nor receives deltas. A repair requests the rows, pulls a delta from the
same member, and then applies both atomically. The rows alone could contain events beyond the local version vector. The
delta alone would be merged into absent rows, whose missing content would be read as deleted. Keys and rows must fit
into one chunk; more corruption than that requires a full resync.
"""

from __future__ import annotations

from crdtsync.clocks.vector import covers
from crdtsync.errors import BadTransfer, RowDamaged
from crdtsync.membership.placement import ABSENT
from crdtsync.replication import peers as states
from crdtsync.replication import replica as verdicts
from crdtsync.replication.cluster.bootstrap import Bootstrap
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.messages import Clock, Part, RepairReply, RepairRequest
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.sync.transfers import RequestedPull, Transfers
from crdtsync.rows.packed import NO_ROWS

CHECK_EVERY = 0.5  # minimum seconds between checks for corrupt rows
ANSWER_TIMEOUT = 5.0  # seconds that a member has to reply
RESYNC_AFTER = 10.0  # seconds for which every other member must have been unable to help before this node resyncs


class Attempt:
    """One request to one member for the corrupt rows of one bucket."""

    def __init__(self, link: Link, peer: Peer, request: RepairRequest, now: float) -> None:
        self.link, self.peer, self.request, self.began = link, peer, request, now
        self.reply: RepairReply | None = None


class Repair:
    """Repairs this node's corrupt rows, and answers the repair requests of peers."""

    def __init__(self, ctx: Context, transfers: Transfers, bootstrap: Bootstrap) -> None:
        self.ctx, self.transfers, self.bootstrap = ctx, transfers, bootstrap
        self.check_at = ctx.now
        self.attempts: dict[str, Attempt] = {}
        self.unable: dict[str, dict[str, float]] = {}  # bucket -> member -> when it first could not help

    # -- requesting
    def due(self) -> float:
        return self.check_at if self.unable else NEVER  # other timers' ticks are enough to notice new corruption

    def tick(self) -> None:
        ctx = self.ctx
        if ctx.now < self.check_at:
            return
        self.check_at = ctx.now + CHECK_EVERY
        if not ctx.is_active():
            return
        for bucket in ctx.replica.copies():
            if ctx.store.buckets.damaged(bucket):
                self._request(bucket)
            elif bucket in self.attempts or bucket in self.unable:
                self.attempts.pop(bucket, None)
                self.unable.pop(bucket, None)

    def _request(self, bucket: str) -> None:
        ctx = self.ctx
        attempt = self.attempts.get(bucket)
        if attempt is not None:
            since = max(attempt.began, attempt.link.moved_at)  # the reply may be queued behind bulk data
            # A pull may take long, and `Transfers` aborts one that stalls.
            waits = ctx.now < since + ANSWER_TIMEOUT or self._pull_in_progress(bucket, attempt)
            if waits and attempt.peer.link is attempt.link:
                return
            del self.attempts[bucket]
        for asked in [asked for asked in self.transfers.asked.values() if asked.pull.bucket == bucket]:
            self.transfers.abort_pull(asked, verdicts.DAMAGED)
        unable = self.unable.setdefault(bucket, {})
        holders = ctx.replica.counted(bucket)
        partners = [peer for peer in ctx.ready_peers() if peer.announced and peer.node in holders]
        candidates = [peer for peer in partners if peer.node not in unable] or partners
        for peer in ctx.sample(candidates, 1):
            if peer.link is not None:
                clock = ctx.store.repair.damaged_clock(bucket)
                request = RepairRequest(bucket=bucket, clock=clock, keys=ctx.store.repair.damaged_keys(bucket))
                if request.keys.size() > ctx.settings.cluster.part_bytes_max:
                    self._too_large(bucket)
                    unable.setdefault(peer.node, ctx.now)
                    continue
                self.attempts[bucket] = Attempt(peer.link, peer, request, ctx.now)
                ctx.counters["repairs_asked"] += 1
                ctx.send(peer.link, request)
        self._resync_if_hopeless(bucket, unable)

    def _pull_in_progress(self, bucket: str, attempt: Attempt) -> bool:
        """Return whether the pull that completes a repair is in progress."""
        asked = self.transfers.asked.get(bucket)
        return attempt.reply is not None and asked is not None and asked.link is attempt.link

    def _resync_if_hopeless(self, bucket: str, unable: dict[str, float]) -> None:
        """Begin a full resync if every other holder has been asked and none could help.

        In a partial mesh and on a spoke the linked members are enough, because they receive whatever any other has.
        """
        ctx = self.ctx
        placement = ctx.replica.placement()
        others = [name for name in placement.others(ctx.store.node) if placement.has_copy(name, bucket)]
        linked = [peer.node for peer in ctx.holders(bucket)]
        if ctx.settings.is_spoke or 0 < ctx.links_wanted() <= len(ctx.partners()):
            others = linked
        others = sorted(set(others).difference(ctx.intermediaries()))
        if others and all(ctx.now - unable.get(name, ctx.now) > RESYNC_AFTER for name in others):
            self.bootstrap.begin_resync(f"no member can repair the corrupt rows of bucket {bucket!r}")

    # -- answering
    def on_request(self, link: Link, peer: Peer, request: RepairRequest) -> None:
        """Reply with the rows if their events are covered here and they fit one chunk, and with no keys otherwise."""
        ctx, store = self.ctx, self.ctx.store
        with store.lock:
            clock: Clock = store.buckets.expand(request.bucket, store.buckets.clock(request.bucket), request.clock)
            able = covers(clock, request.clock) and ctx.replica.access(request.bucket) != ABSENT
            room = ctx.settings.cluster.part_bytes_max - request.keys.size()
            try:  # even if other rows are corrupt or this node is resyncing, as this may be the only copy
                rows = store.repair.rows_at(request.bucket, request.keys, room) if able else None
            except RowDamaged:
                able, rows = False, None
        if able and rows is None:
            self._too_large(request.bucket)
        keys = NO_ROWS if rows is None else request.keys
        ctx.counters["repairs_answered"] += rows is not None
        ctx.send(link, RepairReply(bucket=request.bucket, clock=clock, keys=keys, rows=rows or NO_ROWS))

    def _too_large(self, bucket: str) -> None:
        self.ctx.counters["repairs_too_large"] += 1
        log.warning("%s: bucket %r has too many corrupt rows for a repair", self.ctx.store.node, bucket)

    # -- applying
    def on_reply(self, link: Link, peer: Peer, reply: RepairReply) -> None:
        """Handle a RepairReply, which has the rows or says that the member cannot help."""
        attempt = self.attempts.get(reply.bucket)
        if attempt is None or attempt.link is not link or attempt.reply is not None:
            self.ctx.counters["unknown_repair"] += 1
            return
        unable = self.unable.setdefault(reply.bucket, {})
        if reply.keys.count == 0:
            unable.setdefault(attempt.peer.node, self.ctx.now)
            del self.attempts[reply.bucket]
            return
        if reply.keys != attempt.request.keys or not covers(reply.clock, attempt.request.clock):
            del self.attempts[reply.bucket]
            raise BadTransfer("A repair reply does not match its request.")
        if reply.rows.count == reply.keys.count:  # a row that the member collected needs the delta to confirm it
            self.ctx.store.repair.apply(reply.bucket, reply.keys, reply.rows)
            if not self.ctx.store.buckets.damaged(reply.bucket):
                del self.attempts[reply.bucket]
                self._repaired(reply)
                return
        if reply.bucket in attempt.peer.silent or attempt.peer.state != states.MEMBER:  # it cannot serve a delta
            unable.setdefault(attempt.peer.node, self.ctx.now)
            del self.attempts[reply.bucket]
            return
        attempt.reply = reply
        if not self.transfers.pull(reply.bucket, attempt.peer):
            del self.attempts[reply.bucket]

    def install(self, part: Part, asked: RequestedPull) -> str:
        """Stage or apply a chunk of a pull. The last chunk of a repair's pull also repairs the rows."""
        replica, attempt = self.ctx.replica, self.attempts.get(part.bucket)
        if attempt is None or attempt.reply is None or attempt.link is not asked.link:
            return replica.receive(part, asked.incoming)
        if not part.last:
            return replica.receive(part, asked.incoming)
        return self._repair_with(part, asked, attempt.reply)

    def _repair_with(self, part: Part, asked: RequestedPull, reply: RepairReply) -> str:
        ctx = self.ctx
        if not ctx.replica.implies(part.bucket, part.target, ctx.store.buckets.lacks(part.bucket, reply.clock)):
            return verdicts.STALE_BASE
        verdict = ctx.replica.receive_repair(reply.keys, reply.rows, part, asked.incoming)
        del self.attempts[part.bucket]
        if verdict == verdicts.APPLIED:
            self._repaired(reply)
        return verdict

    def _repaired(self, reply: RepairReply) -> None:
        ctx, bucket, count = self.ctx, reply.bucket, reply.keys.count
        self.unable.pop(bucket, None)
        ctx.counters["rows_repaired"] += count
        log.warning("%s: repaired %d corrupt rows of bucket %r", ctx.store.node, count, bucket)
        ctx.notify("repaired", bucket=bucket, rows=count)

    def on_pull_failed(self, asked: RequestedPull, code: str) -> None:
        """Handle a failed pull. A member that answers a repair's pull with a snapshot is too far ahead to help."""
        attempt = self.attempts.get(asked.pull.bucket)
        if code == verdicts.DAMAGED and attempt is not None and attempt.link is asked.link:
            self.unable.setdefault(asked.pull.bucket, {}).setdefault(attempt.peer.node, self.ctx.now)
            del self.attempts[asked.pull.bucket]

    def on_dropped(self, bucket: str) -> None:
        """End the repair of a bucket that has been deleted here."""
        self.attempts.pop(bucket, None)
        self.unable.pop(bucket, None)

    def on_link_lost(self, link: Link) -> None:
        """Drop the attempts that were waiting on a closed link."""
        for bucket in [bucket for bucket, attempt in self.attempts.items() if attempt.link is link]:
            del self.attempts[bucket]
