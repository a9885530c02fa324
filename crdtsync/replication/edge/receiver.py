"""The receiving half of an edge session: it applies pushes, and fetches what is offered, highest priority first.

A delta that exceeds one reply comes in pages, which are staged on disk together with a cursor. The transfer therefore
resumes after a cut or a restart of either node, and with another server. It proceeds in rounds:

    base     the receiver's version vector, which the staged rows build on; empty for a full copy
    origin   the sender's version vector when the transfer began; for a full copy, the join of the pages' GC horizons
    since    this round brings the rows beyond this vector, in key order: the last round's `upto`, joined with `base`
    upto     the sender's version vector when this round began
    after    the key at which this round continues; b"" between rounds

The round that fits one reply ends the transfer: all rows and the sender's version vector are then applied atomically.

Staged pages are dropped if:

- the sender does not cover them, because it has lost events or is another server that lags;
- the first page's state does not cover the receiver's GC horizon, because the sender may have replayed since;
- the sender of a full copy has collected beyond them, because no round would report those deletions;
- a first copy moves to a server with a lower horizon, because the copy would lack tombstones.
"""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync.clocks.vector import merged
from crdtsync.errors import BadTransfer, EnvironmentFault, ValueTooLarge
from crdtsync.replication import replica as verdicts
from crdtsync.replication.edge.rules import Channel, Rules
from crdtsync.replication.messages import Abort, Clock, EdgeFetch, Part
from crdtsync.replication.replica import Incoming
from crdtsync.replication.store_protocol import Cursor
from crdtsync.replication.sync.fragments import fragment_bytes_max, is_fragment
from crdtsync.replication.sync.transfers import STAGED_BYTES_MAX

FETCHES_MAX = 4  # buckets of one priority that are fetched at a time
RETRY_AFTER = 0.5  # seconds before a fetch that was refused or got no reply is repeated
PAGE_BYTES_MIN, PAGE_BYTES_FIRST = 4 * 1024, 32 * 1024  # the page size adapts to the link, up to part_bytes
PAGE_FAST, PAGE_SLOW = 0.5, 2.0  # seconds for a page below which the size doubles, and above which it halves
CATCH_UP_GROWTH = 16  # under steady writes, the last round may grow to this many pages
PART_OVERHEAD = 256  # bytes charged for a message besides its rows
HELD_BACK = "held_back"  # a verdict: the rules do not admit the delta yet


class Fetch:
    """A request that has not been answered completely."""

    def __init__(self, request: EdgeFetch, sender: str, cursor: Cursor | None, seq: int, now: float) -> None:
        self.request, self.sender, self.cursor = request, sender, cursor
        self.seq, self.sent_at = seq, now  # `seq` is that of the next report, which the reply should precede
        self.parts: dict[int, Part] = {}
        self.count = 0  # of the messages in the reply, once its last one has arrived
        self.bytes = 0


class Receiver:
    """Decides what to fetch, and applies what arrives."""

    def __init__(self, channel: Channel, rules: Rules, gathering: set[Fetch]) -> None:
        """`gathering` are the fetches of all sessions that hold a part of their reply in memory."""
        self.ctx, self.channel, self.rules, self.reports = channel.ctx, channel, rules, channel.reports
        self.wanted: set[str] = set()  # buckets that may need a fetch
        self.fetches: dict[str, Fetch] = {}
        self._gathering = gathering
        self._unanswered: dict[str, Fetch] = {}  # bucket -> the fetch that its next one repeats
        self._hold: dict[str, float] = {}  # bucket -> earliest time of its next fetch
        self._rounds: dict[str, int] = {}  # bucket -> rounds that its transfer has completed in this session
        self._page_bytes = min(PAGE_BYTES_FIRST, self.ctx.settings.part_bytes)

    # -- fetching
    def fetch(self) -> None:
        """Request the most urgent of what the peer offers, and repeat requests that it has evidently not answered."""
        now, priority = self.ctx.now, self.channel.priority
        for bucket, fetch in list(self.fetches.items()):
            if fetch.seq <= self.reports.answered and now >= fetch.sent_at + RETRY_AFTER:
                self.ctx.counters["transfer_timeouts"] += 1
                self._end(bucket)
                self._unanswered[bucket] = fetch
                fetch.parts.clear()
                self._rounds.pop(bucket, None)
                self._scale_pages(0.5)  # a smaller reply is more likely to arrive
        if not self.reports.complete or not self.wanted:
            return
        for bucket in sorted(self.wanted - self.fetches.keys(), key=lambda name: (-priority(name), name)):
            if len(self.fetches) >= FETCHES_MAX or any(priority(other) > priority(bucket) for other in self.fetches):
                return
            if not self._lacks(bucket):
                self.wanted.discard(bucket)
                self._unanswered.pop(bucket, None)
            elif self._hold.get(bucket, now) <= now:
                self._request(bucket)

    def _takes(self, bucket: str) -> bool:
        return self.rules.accepts(bucket) and self.ctx.replica.takes(bucket)

    def _lacks(self, bucket: str) -> bool:
        """Return whether the peer offers something new that could be applied."""
        replica, theirs, store = self.ctx.replica, self.reports.of(bucket), self.ctx.store
        if not self._takes(bucket):
            return False
        floor = store.buckets.floor(bucket)
        if store.resync.is_pending(bucket):  # a server that is behind this node's horizon does not offer
            return theirs.offers or theirs.lost or not (theirs.clock or floor)
        if not theirs.offers or not replica.implies(bucket, theirs.clock, floor):
            return False
        if (self.rules.is_server or replica.clock(bucket)) and not replica.has(bucket, theirs.floor):
            return False
        same_horizon = self.rules.is_server or replica.implies(bucket, floor, theirs.floor)
        return not (same_horizon and replica.has(bucket, theirs.clock))

    def _request(self, bucket: str) -> None:
        ctx, sender = self.ctx, self.rules.spool_sender(bucket)
        cursor = ctx.store.spool.cursor(bucket, sender)
        since, upto, after = cursor[2:] if cursor else (Clock(), Clock(), b"")
        if sender and not after:  # or a round would bring back what this node has sent meanwhile, and might never end
            since = merged(since, ctx.replica.clock(bucket))
        # The peer may still be reading a large delta, which it keeps by `since`. If that moved with each write of this
        # node, every repeat would start another read, and none would be served.
        earlier = self._unanswered.pop(bucket, None)
        if sender and earlier and (earlier.sender, earlier.cursor) == (sender, cursor):
            since = earlier.request.since if ctx.replica.implies(bucket, since, earlier.request.since) else since
        growth = 1 if after else min(2 ** self._rounds.get(bucket, 0), CATCH_UP_GROWTH)
        request = EdgeFetch(
            session=self.channel.request.session, transfer=ctx.next_transfer(), bucket=bucket, since=since, upto=upto,
            after=after, bytes_max=self._page_bytes * growth,
        )  # fmt: skip
        self.fetches[bucket] = Fetch(request, sender, cursor, self.reports.seq + 1, ctx.now)
        self._hold.pop(bucket, None)
        ctx.counters["edge_fetches"] += 1
        ctx.send(self.channel.link, request)

    def _end(self, bucket: str) -> None:
        self._gathering.discard(self.fetches.pop(bucket))

    def _scale_pages(self, factor: float) -> None:
        self._page_bytes = min(max(int(self._page_bytes * factor), PAGE_BYTES_MIN), self.ctx.settings.part_bytes)

    def _put_off(self, bucket: str) -> None:
        self._hold[bucket] = self.ctx.now + self.ctx.jitter(RETRY_AFTER)

    def on_abort(self, abort: Abort) -> None:
        """Handle the refusal of a fetch."""
        for bucket, fetch in list(self.fetches.items()):
            if fetch.request.transfer == abort.transfer:
                self._end(bucket)
                self._put_off(bucket)
                if abort.code == verdicts.STALE_BASE:  # this sender cannot continue the staged pages
                    self.ctx.store.spool.drop(bucket, fetch.sender)

    def close(self) -> None:
        """Release the replies that are incomplete."""
        self._gathering.difference_update(self.fetches.values())

    # -- receiving
    def on_part(self, part: Part) -> None:
        """Handle a push, or a message of a reply. Raises BadTransfer."""
        ctx, bucket, fetch = self.ctx, part.bucket, self.fetches.get(part.bucket)
        if part.rows.records:
            raise BadTransfer("A chunk on a link to an edge node has packed records, which were not requested.")
        ctx.counters["rows_arrived"] += part.rows.count
        if bucket in self.channel.problems:
            ctx.counters["rows_retried"] += part.rows.count
        ctx.counters["row_bytes_received"] += part.rows.size()
        if not self.rules.accepts(bucket):
            ctx.counters["edge_denied"] += 1
        elif part.transfer == self.channel.request.session:
            if part.number or not part.last or part.scan:
                raise BadTransfer("A push must be a single delta chunk.")
            # RULE: only a reply replaces a bucket, since a push may be a delayed one from an older state
            if not ctx.store.resync.is_pending(bucket) and bucket in self.reports.theirs:
                self._take([part], None)
        elif fetch is None or fetch.request.transfer != part.transfer:
            ctx.counters["unknown_transfer"] += 1
        elif self._gather(fetch, part):
            self._end(bucket)
            self._take([fetch.parts[number] for number in range(fetch.count)], fetch)

    def _gather(self, fetch: Fetch, part: Part) -> bool:
        """Keep a message of a reply, and return whether the reply is complete."""
        settings = self.ctx.settings
        fetch.parts[part.number] = part
        fetch.bytes += part.rows.size() + PART_OVERHEAD
        if part.last or (part.scan and not is_fragment(part.rows)):
            fetch.count = fetch.count or part.number + 1
        too_large = fetch.bytes > 2 * fetch.request.bytes_max + fragment_bytes_max(settings)
        if too_large or (fetch.count and max(fetch.parts) >= fetch.count):
            raise BadTransfer("The reply to a fetch is larger than was requested, or continues after its end.")
        if len(fetch.parts) == fetch.count:
            return True
        self._gathering.add(fetch)
        if len(self._gathering) > 1 and sum(one.bytes for one in self._gathering) > STAGED_BYTES_MAX:
            self.ctx.counters["transfers_held_back"] += 1
            self._end(part.bucket)
            self._put_off(part.bucket)
        return False

    def _take(self, parts: list[Part], fetch: Fetch | None) -> None:
        ctx, last, bucket = self.ctx, parts[-1], parts[-1].bucket
        try:
            verdict = self._verdict(parts, fetch)
        except (EnvironmentFault, ValueTooLarge) as error:
            self.channel.failed(bucket, error)
            verdict = "failed"
        if verdict == verdicts.APPLIED:
            ctx.counters["rows_received"] += ctx.replica.last_applied.rows
            ctx.counters["conflicts"] += ctx.replica.last_applied.conflicts
            self._rounds.pop(bucket, None)
            self.channel.problems.pop(bucket, None)
            self.channel.changed(bucket)
            self.rules.applied(last)
        elif verdict != verdicts.STAGED:
            ctx.counters["edge_deltas_" + verdict] += 1
            self._put_off(bucket)

    def _verdict(self, parts: list[Part], fetch: Fetch | None) -> str:
        ctx, last, bucket = self.ctx, parts[-1], parts[-1].bucket
        if any(part.scan != last.scan for part in parts):
            raise BadTransfer("A reply changes its kind.")
        if not self._takes(bucket):
            return verdicts.DAMAGED
        if self.rules.is_server:
            ctx.store.buckets.check_room(bucket)
        if fetch is not None:
            if not last.scan and (fetch.request.after or parts[0].base != fetch.request.since):
                raise BadTransfer("A delta builds on a different version vector than was requested.")
            sender = self.rules.spool_sender(bucket)
            if (sender, ctx.store.spool.cursor(bucket, sender)) != (fetch.sender, fetch.cursor):
                return verdicts.STALE_BASE  # the bucket or its staged pages have been dropped meanwhile
        incoming = Incoming()
        for part in parts:
            ctx.replica.receive(self._anonymous(part, last.target), incoming)
        if fetch is not None and last.scan:
            return self._stage_page(last, incoming.rows, fetch)
        if fetch is not None and fetch.cursor is not None:
            return self._finish(last, incoming, fetch.sender, fetch.cursor)
        if fetch is not None and not fetch.sender:
            ctx.store.spool.drop(bucket, "")  # a crash may have left pages without a cursor
        if ctx.store.resync.is_pending(bucket):  # slow, so without the lock
            return self._apply(last, incoming)
        with ctx.store.lock:
            if self.rules.outdates(last, incoming.rows):
                return verdicts.OLD_NEWS
            return self._apply(last, incoming) if self.rules.admits(last, incoming.rows) else HELD_BACK

    def _anonymous(self, part: Part, target: Clock) -> Part:
        """Return a chunk for `Replica` to stage. A device may name only its own actors, and nothing else is kept."""
        name, writers = self.channel.peer.node, part.writers
        if self.rules.is_server:
            writers = {actor: node for actor, node in writers.items() if node == name and actor in target}
        return msgspec.structs.replace(part, node="", start=0, last=False, writers=writers)

    def _claim(self, last: Part) -> Part:
        """Return the last chunk as `Replica` should apply it. RULE: a device never raises a server's GC horizon."""
        horizon = {"floor": {}, "stamp_floor": 0} if self.rules.is_server else {}
        return msgspec.structs.replace(last, node="", members=(), synced=last.target, **horizon)

    def _apply(self, last: Part, incoming: Incoming) -> str:
        return self.ctx.replica.apply(self._claim(last), incoming)

    def _stage_page(self, page: Part, rows: list[Any], fetch: Fetch) -> str:
        ctx, bucket, request = self.ctx, page.bucket, fetch.request
        upto = page.scan_clock
        if not upto or (request.upto and upto != request.upto) or b"" < page.scan_next <= request.after:
            raise BadTransfer("A page does not continue at the position that was requested.")
        # RULE: if the sender has collected beyond the staged state, a row is missing and no round reports its deletion
        collected = not ctx.replica.implies(bucket, request.since or upto, page.floor)
        # RULE: a round must cover the earlier ones, which another server may have sent, or their rows would be ahead
        if not fetch.sender and (collected or not ctx.replica.implies(bucket, upto, request.since)):
            ctx.store.spool.drop(bucket, fetch.sender)
            return verdicts.STALE_BASE
        base, origin = fetch.cursor[:2] if fetch.cursor else (Clock(), upto if fetch.sender else Clock())
        if fetch.sender:
            base = merged(base, ctx.replica.clock(bucket))
        else:
            origin = merged(origin, page.floor)
        position = (request.since, upto, page.scan_next) if page.scan_next else (upto, Clock(), b"")
        ctx.store.spool.add(bucket, fetch.sender, rows[0] if rows else None, (base, origin, *position))
        self._rounds[bucket] = min(self._rounds.get(bucket, 0) + (not page.scan_next), CATCH_UP_GROWTH)
        took = ctx.now - fetch.sent_at
        self._scale_pages(2 if took < PAGE_FAST else 0.5 if took > PAGE_SLOW else 1)
        return verdicts.STAGED

    def _finish(self, last: Part, incoming: Incoming, sender: str, cursor: Cursor) -> str:
        """Apply the staged pages with the delta that ends them. They are dropped if that can never succeed."""
        replica, store, bucket, (base, origin, since, _, _) = self.ctx.replica, self.ctx.store, last.bucket, cursor
        first_rows = store.spool.system_rows(bucket, sender) + incoming.rows
        if not self.rules.admits(last, first_rows):
            return HELD_BACK
        if self.rules.outdates(last, first_rows):
            verdict = verdicts.OLD_NEWS
        elif not replica.implies(bucket, last.target, since, incoming.rows):
            verdict = verdicts.SHORT
        elif not sender and not replica.implies(bucket, last.floor, origin, incoming.rows):
            verdict = verdicts.STALE_BASE  # RULE: the horizon covers the tombstones that another server's pages lack
        elif not sender:
            incoming.scan_clock = since
            verdict = self._apply(last, incoming)
        elif not replica.implies(bucket, origin, self.rules.horizon(bucket, store.buckets.floor(bucket))):
            verdict = verdicts.OLD_NEWS  # RULE: every page must respect the horizon; the sender may have replayed since
        elif store.replay.hand_backs.is_later(bucket, first_rows, origin):
            verdict = verdicts.OLD_NEWS  # RULE: a page from before a hand-back may have a row whose tombstone is lost
        else:
            claim, incoming.base = self._claim(last), base
            verdict = replica.check_delta(claim, incoming)
            try:
                if verdict == verdicts.APPLIED:
                    vectors = claim.target, claim.floor, claim.stamp_floor
                    replica.last_applied = store.spool.apply(bucket, sender, incoming.rows, *vectors)
            except BadTransfer:
                verdict = verdicts.SHORT
        if verdict != verdicts.APPLIED:
            store.spool.drop(bucket, sender)
        return verdict
