"""The sending half of an edge session: small deltas are pushed, and larger ones are offered and then fetched.

The sender keeps no state about a transfer. Each fetch names its position, and gets the complete delta or one page.
A delta counts as lost if the peer still lacks it when it answers the report that followed. It is then offered.
A push has the session's id as its transfer id. It leaves `Part.push` unset, so that the transport compresses it.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

import msgspec

from crdtsync.clocks.vector import Clock, merged
from crdtsync.datatypes.features import first_packed_need
from crdtsync.errors import EnvironmentFault, UnsupportedByMember
from crdtsync.replication.edge.rules import Channel, Rules
from crdtsync.replication.messages import Abort, EdgeFetch, Part
from crdtsync.replication.store_protocol import Delta
from crdtsync.replication.sync.fragments import fragment
from crdtsync.rows.packed import NO_ROWS, PackedRows

BATCH_BYTES = 64 * 1024  # pushed before each report; with `reports.UNANSWERED_MAX` this bounds the bytes in flight
PUSH_OVERHEAD = 256  # bytes charged for a push besides its rows
QUEUE_SHARE = 16  # one reply is limited to send_queue_bytes_max divided by this


class Sent(NamedTuple):
    """A delta that the peer has not confirmed."""

    seq: int  # of the report that follows it
    bucket: str
    target: Clock
    floor: Clock


class Sender:
    """Decides what to push or offer, and answers fetches."""

    def __init__(self, channel: Channel, rules: Rules) -> None:
        self.ctx, self.channel, self.rules, self.reports = channel.ctx, channel, rules, channel.reports
        self.offered: set[str] = set()
        self.room = BATCH_BYTES
        self._in_flight: deque[Sent] = deque()
        self._latest: dict[str, Sent] = {}  # bucket -> what the peer will have once everything in flight has arrived
        self._fetched: dict[str, int] = {}  # bucket -> id of the latest fetch
        self._lacks = frozenset(self.ctx.store.identity.features).difference(channel.peer.features)

    # -- pushing and offering
    def send(self, bucket: str) -> bool:
        """Push or offer what the peer lacks of a bucket. Return False if that has to wait for the next batch."""
        theirs, replica = self.reports.of(bucket), self.ctx.replica
        latest = self._latest.get(bucket)
        clock, floor = (theirs.clock, theirs.floor) if latest is None else (latest.target, latest.floor)
        ours, horizon = replica.clock(bucket), self._horizon(bucket)
        able = self.reports.complete and theirs.accepts and self._serves(bucket) and replica.has(bucket, floor)
        if not able or self._has(bucket, clock, floor, ours, horizon):
            self.offered.discard(bucket)
            return True
        if bucket in self.offered:
            return True
        if self.room <= 0 or self.reports.congested:
            return False
        compatible = replica.implies(bucket, clock, horizon)
        priority = self.channel.priority
        in_turn = not any(priority(other) > priority(bucket) for other in self.offered)
        delta = self.channel.reads.push(bucket, clock) if clock and compatible and in_turn else None
        if delta is None or len(delta.parts) > 1:
            self.offered.add(bucket)
        else:
            self.ctx.counters["edge_pushes"] += 1
            self.room -= PUSH_OVERHEAD + sum(rows.size() for rows in delta.parts)
            self._send_delta(bucket, clock, self.channel.request.session, delta)
        return True

    def _horizon(self, bucket: str) -> Clock:
        return self.rules.horizon(bucket, self.ctx.store.buckets.floor(bucket))

    def _serves(self, bucket: str) -> bool:
        ctx = self.ctx
        return self.rules.may_send(bucket) and ctx.replica.serves(bucket) and not ctx.store.resync.is_pending(bucket)

    def _has(self, bucket: str, clock: Clock, floor: Clock, target: Clock, horizon: Clock) -> bool:
        """Return whether a peer with `clock` and `floor` has nothing to learn from a state with these vectors."""
        implies = self.ctx.replica.implies
        return implies(bucket, clock, target) and (not self.rules.is_server or implies(bucket, floor, horizon))

    def confirm(self) -> list[str]:
        """Check the deltas that the peer has had time to apply. Return the buckets to look at again."""
        buckets = []
        while self._in_flight and self._in_flight[0].seq <= self.reports.answered:
            sent = self._in_flight.popleft()
            theirs = self.reports.of(sent.bucket)
            arrived = self._has(sent.bucket, theirs.clock, theirs.floor, sent.target, sent.floor)
            if not arrived and sent.bucket in self._latest:
                self.ctx.counters["edge_deltas_lost"] += 1
                self.offered.add(sent.bucket)
            if not arrived or self._latest.get(sent.bucket) is sent:
                self._latest.pop(sent.bucket, None)
                buckets.append(sent.bucket)
        return buckets

    # -- answering fetches
    def on_fetch(self, fetch: EdgeFetch) -> None:
        """Handle a request for a delta or a page."""
        # RULE: no id is served twice, or the receiver could mix the rows of one state with the vector of another
        if fetch.session != self.channel.request.session or fetch.transfer <= self._fetched.get(fetch.bucket, 0):
            self.ctx.counters["pulls_repeated"] += 1
        elif not self.rules.may_send(fetch.bucket):
            self.ctx.counters["edge_denied"] += 1
            self._abort(fetch, "denied")
        elif fetch.bucket not in self.reports.theirs:  # this bounds `_fetched`; its report may just be late
            self._abort(fetch, "busy")
        else:
            self._fetched[fetch.bucket] = fetch.transfer
            self._answer(fetch)

    def _answer(self, fetch: EdgeFetch) -> None:
        ctx, bucket = self.ctx, fetch.bucket
        if self._fetched.get(bucket) != fetch.transfer:  # replaced while it waited for its read
            return
        limit = max(min(fetch.bytes_max, ctx.settings.send_queue_bytes_max // QUEUE_SHARE), 1)
        try:
            if not self._serves(bucket):
                self._abort(fetch, "busy")
            elif not ctx.replica.has(bucket, fetch.upto):
                self._abort(fetch, "stale_base")
            elif fetch.after or not self._send_whole(fetch, limit):
                self._send_page(fetch, min(limit, ctx.settings.part_bytes))
        except EnvironmentFault as error:
            self.channel.failed(bucket, error)
            self._abort(fetch, "busy")

    def _send_whole(self, fetch: EdgeFetch, limit: int) -> bool:
        delta = self.ctx.store.deltas.read(fetch.bucket, fetch.since, self.ctx.settings.part_bytes, limit)
        if delta is not None:
            self._send_delta(fetch.bucket, fetch.since, fetch.transfer, delta)
            self.offered.discard(fetch.bucket)
            self.channel.changed(fetch.bucket)
        return delta is not None

    def _send_delta(self, bucket: str, base: Clock, transfer: int, delta: Delta) -> None:
        ctx, theirs = self.ctx, self.reports.of(bucket)
        self._prepare(bucket, delta.parts, base, delta.target)
        names = ctx.store.identity.node_of
        writers = {actor: node for actor in delta.target.keys() - theirs.clock.keys() if (node := names(actor))}
        floor = self.rules.horizon(bucket, delta.floor)
        last = {"last": True, "target": delta.target, "floor": floor, "stamp_floor": delta.stamp_floor}
        self._send_parts(bucket, transfer, delta.parts, {"base": base, "writers": writers}, {}, last)
        target = ctx.store.buckets.shorten(bucket, merged(theirs.clock, delta.target))
        self._latest[bucket] = Sent(self.reports.ask(), bucket, target, floor)
        self._in_flight.append(self._latest[bucket])

    def _send_page(self, fetch: EdgeFetch, size: int) -> None:
        ctx, bucket, deltas = self.ctx, fetch.bucket, self.ctx.store.deltas
        upto = fetch.upto or ctx.store.buckets.clock(bucket)
        if not fetch.since:
            rows, after = deltas.scan(bucket, fetch.after, size)
        elif (read := self.channel.reads.large(bucket, fetch.since, fetch.upto)) is None:
            self._abort(fetch, "busy")
            return
        elif read.slices is not None:
            read.waiting[self, bucket] = lambda: self._answer(fetch)
            return
        elif read.delta is None:
            rows, after = deltas.scan_changes(bucket, fetch.since, fetch.after, size)
        else:
            (rows, after), upto = read.delta.page(fetch.after, size), fetch.upto or read.delta.target
        self._prepare(bucket, [rows], fetch.since, upto)
        ctx.counters["edge_pages"] += 1
        # The horizon is read after the rows, so it covers any tombstone that is missing from them.
        every = {"scan": True, "scan_clock": upto, "floor": self._horizon(bucket)}
        self._send_parts(bucket, fetch.transfer, [rows], {}, every, {"scan_next": after, "last": not after})

    def _prepare(self, bucket: str, chunks: list[PackedRows], base: Clock, target: Clock) -> None:
        """Do what must happen before rows leave. Raises UnsupportedByMember if the peer could not read them."""
        for rows in chunks:
            need = first_packed_need(rows, self._lacks) if self._lacks else None
            if need is not None:
                text = f"{self.channel.peer.node!r} cannot read {need.describe()}, so it is not sent {bucket!r}."
                raise UnsupportedByMember(text, changed="", hint="Upgrade crdtsync on that node.")
        self.rules.sending(bucket, chunks, base, target)
        self.channel.problems.pop(bucket, None)
        self.channel.reads.persist(bucket)

    def _send_parts(self, bucket: str, transfer: int, chunks: list[PackedRows], *fields: dict[str, Any]) -> None:
        """Send chunks at once. `fields` are those of the first message, of every message, and of the last."""
        ctx, (first, every, last) = self.ctx, fields
        pieces = [piece for rows in chunks or [NO_ROWS] for piece in fragment(rows, ctx.settings)]
        for number, rows in enumerate(pieces):
            part = Part(
                transfer=transfer, bucket=bucket, node=ctx.store.node, start=ctx.store.identity.start, number=number,
                base={}, rows=rows, push=False, last=False, **every,
            )  # fmt: skip
            own = ({} if number else first) | (last if number == len(pieces) - 1 else {})
            ctx.counters["rows_sent"] += rows.count
            if self.reports.of(bucket).problem:
                ctx.counters["rows_retried"] += rows.count
            ctx.counters["row_bytes_sent"] += rows.size()
            ctx.send(self.channel.link, msgspec.structs.replace(part, **own))

    def _abort(self, fetch: EdgeFetch, code: str) -> None:
        self.ctx.send(self.channel.link, Abort(transfer=fetch.transfer, push=False, code=code))

    def close(self) -> None:
        """Cancel the fetches that are waiting for a read."""
        self._fetched.clear()
