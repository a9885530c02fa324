"""What heartbeats say in a star, where spokes hear of the other members only through the ones that they dial.

A spoke is a member without an address. Relaying every member's vectors to every spoke would cost the cube of the
cluster's size. So a spoke gets a summary instead: who is in reach, the stable vectors, and a time that all clocks have
passed. Its link carries a heartbeat when there is news, and otherwise once in `Link.idle_interval`.

RULE: a stable vector counts only once the spoke covers the version vector that came with it. That one covers all the
reports behind the stable vector, so no concurrent write can still arrive.
RULE: it counts only while the spoke has the member list for which it was computed.
"""

from __future__ import annotations

from crdtsync.membership.records import counted
from crdtsync.replication import peers as states
from crdtsync.replication.context import Context
from crdtsync.replication.messages import Announce, Clock
from crdtsync.replication.peers import Link


class Star:
    """Makes and applies the summaries, and decides when a spoke's link needs a heartbeat."""

    def __init__(self, ctx: Context) -> None:
        self.ctx = ctx
        # These are computed once in each round of heartbeats, for the member list with `_digest`.
        self._digest = self._passed_ms = 0
        self._reach_for_spokes = self._reach_for_others = b""
        self._stable: dict[str, Clock] = {}

    # -- sending
    def begin_round(self) -> None:
        """Compute the summary for the heartbeats that follow."""
        ctx, roster = self.ctx, self.ctx.replica.roster()
        self._digest, self._stable = roster.digest, {}
        self._reach_for_spokes = self._reach_for_others = b""
        self._passed_ms = 0
        if roster.spokes and not ctx.settings.is_spoke and ctx.is_active():
            linked = {peer.node for peer in ctx.partners()}
            # RULE: only spokes are told of second-hand reach, and they pass none on, so it cannot go round in a circle
            self._reach_for_spokes = _bitmap(roster.counted, linked.union(ctx.intermediaries()))
            self._reach_for_others = _bitmap(roster.counted, linked & roster.spokes)
            others = (name for name in roster.counted if name != ctx.store.node)
            self._passed_ms = min(map(ctx.clock_passed_ms, others), default=0)

    def summary_for(self, link: Link) -> tuple[bytes, int]:
        """Return `Announce.reach` and `Announce.passed_ms` for a link."""
        if self._digest != self.ctx.replica.roster().digest:
            self.begin_round()
        return (self._reach_for_spokes, self._passed_ms) if link.is_summarized else (self._reach_for_others, 0)

    def stable_news(self, link: Link, buckets: list[str], whole: bool) -> dict[str, Clock]:
        """Return the stable vectors to send to a spoke in this round, and note them as sent."""
        ctx, news = self.ctx, dict[str, Clock]()
        if ctx.now < link.stable_sent_at + link.idle_interval and not whole:
            return news
        for bucket in buckets if ctx.members_counted() > 2 else ():
            if bucket not in self._stable:
                self._stable[bucket] = ctx.replica.stable(bucket)
            current = self._digest, self._stable[bucket]
            if self._stable[bucket] and (whole or link.stable_sent.get(bucket) != current):
                news[bucket], link.stable_sent[bucket], link.stable_sent_at = self._stable[bucket], current, ctx.now
        return news

    def awaits_answer(self, link: Link) -> bool:
        """Return whether a heartbeat should ask for an answer, which a spoke's link would otherwise bring late."""
        return bool(link.idle_interval) and link.peer is not None and link.peer.answered <= self.ctx.answer_wanted

    def may_rest(self, link: Link) -> bool:
        """Return whether a link can go without a heartbeat in this round, provided that no vector has changed."""
        ctx, roster = self.ctx, self.ctx.replica.roster()
        if self._has_rested(link):
            return False
        return (
            ctx.state == states.MEMBER
            and not (link.owes_answer or self.awaits_answer(link))
            and link.digests_sent == (link.members_digest, link.features_digest)
            and link.digests_sent == (roster.digest, roster.features_digest)
            and link.reach_sent == self.summary_for(link)[0]
        )

    def _has_rested(self, link: Link) -> bool:
        return self.ctx.now + self.ctx.settings.heartbeat_interval / 2 >= link.announced_at + link.idle_interval

    def note_heartbeat(self, link: Link, *, is_regular: bool, has_changes: bool) -> bool:
        """Note that a heartbeat is about to be sent, and return whether it should be complete.

        On a link that rests, a dropped change would be missing for minutes. So the vectors are repeated after the first
        rest, and whenever the peer has to be prompted again to pull.
        """
        if not link.idle_interval:
            return False
        repeats = not has_changes and (not is_regular or (link.has_sent_changes and self._has_rested(link)))
        link.has_sent_changes = has_changes or (link.has_sent_changes and not (repeats and is_regular))
        if is_regular:
            link.announced_at = self.ctx.now
        return repeats

    # -- receiving
    def on_heartbeat(self, link: Link, announce: Announce) -> None:
        """Apply the summary in a member's own heartbeat, whose member list has been merged."""
        ctx = self.ctx
        if announce.members and (announce.reach or link.reach):
            names = counted({record.node: record for record in announce.members})
            bits = int.from_bytes(announce.reach, "little")
            link.reach = frozenset(name for place, name in enumerate(names) if bits >> place & 1) - {ctx.store.node}
            ctx.reached_at.update(dict.fromkeys(link.reach, ctx.now))
        if announce.passed_ms:
            ctx.all_passed = announce.members_digest, announce.passed_ms
        for clocks in announce.buckets:
            if clocks.stable and ctx.replica.has_copy(clocks.bucket):
                link.stable_heard[clocks.bucket] = announce.members_digest, clocks
        self.count_stable(link)

    def count_stable(self, link: Link) -> None:
        """Count the stable vectors from a link for every holder, as far as the rules allow that by now."""
        ctx, replica = self.ctx, self.ctx.replica
        for bucket, (digest, clocks) in list(link.stable_heard.items()):
            if digest == replica.roster().digest and replica.has(bucket, clocks.clock):
                del link.stable_heard[bucket]
                for name in replica.counted(bucket):
                    if name != ctx.store.node:
                        replica.hear(bucket, name, clocks.clock, leased=clocks.stable)


def _bitmap(names: list[str], chosen: set[str]) -> bytes:
    """Return one bit for each name, lowest first, which is set if the name is chosen."""
    bits = sum(1 << place for place, name in enumerate(names) if name in chosen)
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")
