"""Decides when to retire ended actors, and takes each retirement through its steps; see docs/design/retirement.md.

    propose   the ended actors' events are stable     the author writes the marker's row
    seal      the marker is stable                    every holder activates it; the author writes the seal
    fold      the seal is stable                      the author folds counter cells, and finishes the marker
    collect   the fold is stable                      every holder collects the fold's tombstones

Each step waits for all holders' durable vectors. So while a retirement is due or under way, a holder syncs and
announces its vector at once, and polls with exponential back-off, instead of waiting for heartbeats.

Retirement loses nothing, so a wrong guess about which actors have ended costs only another retirement.

The holder with the oldest incarnation is the author. A new marker supersedes competing markers, and one whose author
has restarted or gone. A spoke is never the author, since it does not hear which actors the other members write under.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync.clocks.hybrid import stamp_of_ms
from crdtsync.clocks.vector import covers
from crdtsync.errors import EnvironmentFault
from crdtsync.membership.placement import HELD
from crdtsync.membership.records import EVICTED, JOINING
from crdtsync.replication import peers as states
from crdtsync.replication.context import NEVER, Context
from crdtsync.replication.messages import Clock, Part
from crdtsync.replication.sync.gossip import Gossip

POLL = 0.004  # seconds to the next poll after progress; also the pause between two steps of a fold
BACK_OFF = 1.4  # factor by which that grows while nothing happens, up to `collect_interval`
POLLS_MAX = 16  # buckets per tick, so that many folds do not delay the engine's other work
ALONE_ROUNDS = 32  # steps that a cluster's only member takes as it starts
# The following are in heartbeat intervals.
STEP_IN = 5  # how much longer each holder waits than the next older one
QUIET = 15  # without a newly ended actor, after which fewer than `retire_after` are retired too
OUTSIDER_QUIET = 5  # without events, after which a non-member's actor counts as ended; its edge may use another server
MISTAKEN_QUIET = 600  # the same if it was retired before, and for a marker whose author never finishes it


class Watch:
    """What is known about the retirement of one bucket."""

    def __init__(self) -> None:
        self.clock: Clock = {}  # entries of the markers and of the actors that nobody is known to write under
        self.since: dict[int, float] = {}  # when each of those last changed
        self.awaited: Clock = {}  # entries of the markers and ended actors: the next step needs them to be stable
        self.announced: Clock = {}  # `awaited` as of the last early announcement
        self.author = (0, 0)  # an unfinished marker, and its node's incarnation when the marker was first seen
        self.collected: Clock = {}  # the finished marker's entry, once its tombstones have been collected
        self.due_since = NEVER  # since when a proposal has been possible
        self.delay = POLL
        self.ended, self.step = 0, "idle"  # for the status


class Retirement:
    """Watches the buckets that have enough ended actors or a marker."""

    def __init__(self, ctx: Context, gossip: Gossip, in_use: Callable[[str, int], bool] | None = None) -> None:
        """`in_use(bucket, actor)` tells whether an edge node of this server may still send events of an actor."""
        self.ctx, self.gossip, self.in_use = ctx, gossip, in_use
        self.watches: dict[str, Watch] = {}
        self.polls: dict[str, float] = {}  # bucket -> when to poll it
        self.sweep_at, self.starting = ctx.now, True

    # -- timers
    def due(self) -> float:
        return min(self.sweep_at, *self.polls.values()) if self.polls else self.sweep_at

    def tick(self) -> None:
        ctx = self.ctx
        if ctx.now >= self.sweep_at:
            self.sweep_at = ctx.now + ctx.settings.collect_interval
            self.watches = {b: self.watches.get(b) or Watch() for b in ctx.store.buckets.names() if self._matters(b)}
            self.polls = dict.fromkeys(self.watches, ctx.now) | self.polls
        if self.starting:
            self.starting = False
            self._retire_alone()
        due = sorted((at, bucket) for bucket, at in self.polls.items() if at <= ctx.now)
        for _, bucket in due[:POLLS_MAX]:
            del self.polls[bucket]
            try:
                self._poll(bucket)
            except EnvironmentFault as error:  # the next sweep tries again
                ctx.count(error)

    def on_part(self, part: Part) -> None:
        """Poll soon after a delta that may have brought a new actor or an event of a marker."""
        bucket, base, watch = part.bucket, part.base, self.watches.get(part.bucket)
        watched = () if watch is None else watch.awaited
        if not watched and part.target.keys() <= base.keys():
            return
        news = any(a not in base or (a in watched and seq > base[a]) for a, seq in part.target.items())
        if news and (watch is not None or self._matters(bucket)):
            self.polls[bucket] = min(self.polls.get(bucket, NEVER), self.ctx.now + POLL)

    def _matters(self, bucket: str) -> bool:
        store, least = self.ctx.store, self.ctx.settings.retire_after
        return 0 < least <= len(store.buckets.clock(bucket)) or bool(store.retirements.markers(bucket))

    def _may_act(self, bucket: str) -> bool:
        ctx = self.ctx
        held = ctx.is_active() and ctx.replica.placement().has_copy(ctx.store.node, bucket)
        return held and ctx.replica.serves(bucket) and not ctx.store.resync.is_pending(bucket)

    def _may_write(self, bucket: str) -> bool:
        ctx = self.ctx
        held = ctx.replica.placement().access(ctx.store.node, bucket) == HELD
        return held and ctx.state == states.MEMBER and ctx.store.applier.has_room()

    def _retire_alone(self) -> None:
        """As a cluster's only member, take all steps in the first tick, because the process may be about to exit."""
        busy = [bucket for bucket in self.watches if self.ctx.members_counted() == 1 and self._may_act(bucket)]
        for _ in range(ALONE_ROUNDS):
            if not (busy := [bucket for bucket in busy if self._advance(bucket, self.watches[bucket])]):
                return
            self.ctx.store.flush()

    def _poll(self, bucket: str) -> None:
        if not self._may_act(bucket):
            return
        ctx, watch = self.ctx, self.watches.setdefault(bucket, Watch())
        before, progressed = watch.awaited, self._advance(bucket, watch)
        if progressed:
            self.gossip.local([bucket])
        if watch.step not in ("idle", "blocked"):
            self._announce(bucket, watch)
            watch.delay = POLL if progressed or watch.awaited != before else watch.delay * BACK_OFF
            watch.delay = min(watch.delay, ctx.settings.collect_interval)
            if watch.delay < ctx.settings.collect_interval:
                self.polls[bucket] = ctx.now + watch.delay

    def _announce(self, bucket: str, watch: Watch) -> None:
        """Make the awaited events durable, and send the other holders a heartbeat after that."""
        ctx = self.ctx
        if watch.announced == watch.awaited:
            return
        if not covers(ctx.store.buckets.synced_clock(bucket), watch.awaited):
            ctx.persist()
            return
        watch.announced, placement = watch.awaited, ctx.replica.placement()
        links = (peer.link for peer in ctx.partners() if placement.holds(peer.node, bucket))
        self.gossip.advertise_to += [(link, bucket) for link in links if link is not None]

    # -- the steps
    def _advance(self, bucket: str, watch: Watch) -> bool:
        """Take the next step if it is possible, and return whether that did anything."""
        ctx, retirements = self.ctx, self.ctx.store.retirements
        stable = ctx.replica.stable(bucket)
        activated = [marker for marker in retirements.pending(bucket) if marker in stable]
        for marker in activated:
            retirements.activate(bucket, marker)
        markers = retirements.markers(bucket)
        ended = self._observe(bucket, watch, markers)
        if not watch.clock.keys() >= set(markers):  # only a faulty peer causes that
            watch.step = "blocked"
            return False
        heads = {marker: watch.clock[marker] for marker in markers}
        watch.awaited = ended | heads
        finished = not heads or heads == watch.collected or (len(heads) == 1 and retirements.finished(bucket, *heads))
        if not finished and ctx.settings.retire_after and markers == [retirements.authored(bucket)]:
            return self._continue(bucket, watch, markers[0], stable) or bool(activated)
        if finished and heads != watch.collected:
            watch.step = "collecting"
            return self._collect(bucket, watch, heads, stable) or bool(activated)
        wanted = self._is_wanted(bucket, watch, ended, markers, finished)
        watch.step = "proposing" if wanted else "idle" if finished else "following"
        entries = {actor: seq for actor, seq in ended.items() if stable.get(actor, 0) >= seq}
        # RULE: only stable events are listed, so that a reset which has not seen them precedes the marker
        if not wanted or not covers(stable, heads) or not self._is_wanted(bucket, watch, entries, markers, finished):
            watch.due_since = NEVER
            return bool(activated)
        watch.due_since = min(watch.due_since, ctx.now)
        return self._propose(bucket, watch, entries) or bool(activated)

    def _continue(self, bucket: str, watch: Watch, marker: int, stable: Clock) -> bool:
        """Seal or fold this incarnation's marker."""
        ctx, store = self.ctx, self.ctx.store
        seq = watch.clock[marker]
        watch.step = "sealing" if stable.get(marker, 0) < 2 else "folding"
        # RULE: the fold waits for the seal to be stable. Every holder then refuses deltas that lack the marker, so any
        # reset that can still arrive has seen all listed events.
        if stable.get(marker, 0) < min(seq, 2) or not self._may_write(bucket):
            return False
        if seq == 1:
            store.retirements.seal(bucket, marker)
        else:
            if cells := store.folds.step(bucket, marker):
                # RULE: a fold is sent only once it is durable, or a successor could fold the same cells differently
                ctx.persist()
            ctx.counters["cells_folded"] += cells
            ctx.counters["retirements_finished"] += store.retirements.finished(bucket, marker)
        return True

    def _collect(self, bucket: str, watch: Watch, heads: Clock, stable: Clock) -> bool:
        """Collect the tombstones of a finished fold as soon as it is stable, because they slow down reads."""
        ctx = self.ctx
        if not covers(stable, heads):
            return False
        self._announce(bucket, watch)  # the others may still be waiting for this node
        if ctx.state == states.MEMBER:
            ctx.counters["rows_collected"] += ctx.replica.collect(bucket, stamp_of_ms(ctx.wall_ms)).rows
        watch.collected = heads
        return True

    def _propose(self, bucket: str, watch: Watch, entries: Clock) -> bool:
        """Write a retirement if it is this node's turn. The oldest incarnation goes first: it will probably finish."""
        ctx, store = self.ctx, self.ctx.store
        members = store.identity.members()
        holders = sorted(ctx.replica.placement().ready_holders(bucket), key=lambda name: members[name].start)
        holders = [name for name in holders if members[name].address or name == store.node]
        if not self._may_write(bucket):
            return False
        if not self._elapsed(watch.due_since, STEP_IN * holders.index(store.node)):
            return False
        marker = store.retirements.propose(bucket, entries)
        store.identity.name_actors({marker: store.node})
        ctx.counters["retirements_proposed"] += 1
        ctx.counters["actors_retired"] += len(entries.keys() & store.retirements.entries(bucket, marker).keys())
        watch.due_since = NEVER
        return True

    # -- when to propose
    def _is_wanted(self, bucket: str, watch: Watch, ended: Clock, markers: list[int], finished: bool) -> bool:
        """Return whether there is a reason for a new marker that lists `ended`."""
        least = self.ctx.settings.retire_after
        if not least or self.ctx.settings.is_spoke:
            return False
        if len(markers) > 1:  # competing authors have all stopped
            return True
        if not finished:
            return self._is_abandoned(bucket, watch, markers[0])
        newest = max((watch.since[actor] for actor in ended), default=NEVER)
        return len(ended) >= least or (bool(markers) and self._elapsed(newest, QUIET))

    def _is_abandoned(self, bucket: str, watch: Watch, marker: int) -> bool:
        """Return whether nobody will finish another incarnation's marker."""
        ctx = self.ctx
        node = ctx.store.identity.node_of(marker) or ""
        if node not in ctx.replica.placement().ready_holders(bucket):
            return self._elapsed(watch.since[marker], STEP_IN)
        author = marker, ctx.store.identity.members()[node].start
        if watch.author[0] != marker:
            watch.author = author
        return node == ctx.store.node or author != watch.author or self._elapsed(watch.since[marker], MISTAKEN_QUIET)

    def _observe(self, bucket: str, watch: Watch, markers: list[int]) -> Clock:
        """Update the watched entries, and return those of the actors that have ended."""
        ctx = self.ctx
        writing = {peer.actor for peer in ctx.peers.values() if ctx.is_counted(peer.node)}
        writing.add(ctx.store.identity.actor())
        clock = {actor: seq for actor, seq in ctx.store.buckets.clock(bucket).items() if actor not in writing}
        watch.since = {a: watch.since[a] if watch.clock.get(a) == seq else ctx.now for a, seq in clock.items()}
        watch.clock = clock
        ended = {a: seq for a, seq in clock.items() if a not in markers and self._has_ended(bucket, a, watch.since[a])}
        watch.ended = len(ended)
        return ended

    def _has_ended(self, bucket: str, actor: int, since: float) -> bool:
        """Return whether an actor that no member writes under, unchanged `since` then, should be retired."""
        ctx, retirements = self.ctx, self.ctx.store.retirements
        record = ctx.record(ctx.store.identity.node_of(actor) or "")
        if retirements.is_marker(bucket, actor):
            return True
        if ctx.settings.is_spoke:
            return False
        if record is not None:  # a node that has yet to resync may need its cells, to rescue unsent increments
            return record.state not in (EVICTED, JOINING)
        if self.in_use is not None and self.in_use(bucket, actor):
            return False
        return self._elapsed(since, MISTAKEN_QUIET if retirements.was_retired(bucket, actor) else OUTSIDER_QUIET)

    def _elapsed(self, since: float, heartbeats: int) -> bool:
        return self.ctx.now >= since + heartbeats * self.ctx.settings.heartbeat_interval

    # -- reporting
    def status(self) -> dict[str, Any]:
        """Return the ended actors and current step of each watched bucket."""
        buckets = {bucket: {"ended": watch.ended, "step": watch.step} for bucket, watch in sorted(self.watches.items())}
        return {"blocked_by": [], "buckets": buckets}  # programs may read the first, which the manual of 0.7.0 shows
