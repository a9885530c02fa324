"""How far a node is in step with the others: `online`, `pending`, `staleness`, and the rounds of `sync_now`.

An edge node's engine keeps these figures itself. A member's follow from the version vectors in its peers' heartbeats.
Only `online` may be read outside the engine's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from crdtsync.membership.placement import DROPPING, HELD, subsumes
from crdtsync.membership.records import MEMBER
from crdtsync.replication.messages import Clock

if TYPE_CHECKING:
    from crdtsync.replication.edge.engine import EdgeEngine
    from crdtsync.replication.engine import Engine
    from crdtsync.replication.peers import Peer


class RoundState(NamedTuple):
    """The state of one round of `sync_now`."""

    done: bool
    pending: int
    buckets_left: tuple[str, ...]
    blocked: dict[str, str]
    work: int  # grows while rows are transferred


class EdgeRounds:
    """The figures of an edge node."""

    def __init__(self, engine: EdgeEngine) -> None:
        self._engine = engine

    def online(self) -> bool:
        """Return whether a server is linked."""
        return self._engine.online

    def pending(self, bucket: str | None) -> int:
        """Return the number of local events that no server has on disk."""
        return self._engine.pending(bucket)

    def unsent(self, bucket: str) -> list[str]:
        """Return the sorted keys that have such an event."""
        return self._engine.unsent(bucket)

    def written(self) -> dict[str, Clock]:
        """Return the local events so far, by bucket."""
        holdings = self._engine.holdings
        return {bucket: holdings.own(bucket) for bucket in holdings.names()}

    def undelivered(self, written: Mapping[str, Clock]) -> int:
        """Return how many of these local events no server has confirmed."""
        return sum(self._engine.holdings.unconfirmed(bucket, events) for bucket, events in written.items())

    def staleness(self, bucket: str, now: float, wall_ms: int) -> float | None:
        """Return the seconds since the bucket last had all that its server had, or None if it never had."""
        at = self._engine.synced_at(bucket)
        return None if at is None else max(wall_ms - at, 0) / 1000

    def settled(self) -> bool:
        """Return whether no bucket is being loaded or dropped."""
        engine = self._engine
        return engine.loaded and all(engine.access(name) != DROPPING for name in engine.ctx.store.buckets.names())

    def begin(self, now: float) -> Callable[[], RoundState]:
        """Begin a round, and return the function that reports its state."""
        number = self._engine.sync_now(now)

        def state() -> RoundState:
            seen = self._engine.sync_progress()
            work = seen["rows_sent"] + seen["rows_received"] - seen["rows_retried"]
            work += self._engine.ctx.counters["edge_slow_steps"]
            return RoundState(seen["done"] >= number, seen["pending"], (*seen["buckets_left"],), seen["blocked"], work)

        return state

    def begin_catching_up(self, now: float) -> Callable[[], tuple[bool, bool]]:
        """Begin a round. The result says whether a server that has answered has more, and whether one is dialed."""
        number = self._engine.sync_now(now)
        return lambda: (self._engine.is_receiving(number), self._engine.is_dialing())


class MemberRounds:
    """The figures of a member. A bucket that no other member holds is never pending or stale."""

    def __init__(self, engine: Engine) -> None:
        self._engine, self._ctx, self._store = engine, engine.ctx, engine.ctx.store
        self._current_at: dict[str, float] = {}  # bucket -> latest heartbeat whose version vector was found covered

    def online(self) -> bool:
        """Return whether another member is linked, or there is no other."""
        others = {name for name, record in self._store.identity.members().items() if record.state == MEMBER}
        others.discard(self._store.node)
        return not others or any(
            peer.link is not None for name, peer in dict(self._ctx.peers).items() if name in others
        )

    def pending(self, bucket: str | None) -> int:
        """Return the number of local events that no other holder is known to have on disk."""
        names = self._store.buckets.names() if bucket is None else [bucket]
        return sum(self._unconfirmed(name, self._store.buckets.clock(name)) for name in names)

    def unsent(self, bucket: str) -> list[str]:
        """Return the sorted keys that have such an event."""
        return self._store.deltas.keys_written(bucket, self._confirmed(bucket))

    def written(self) -> dict[str, Clock]:
        """Return the local events so far, by bucket. Those of retirements are left out, as they change no value."""
        is_marker = self._store.retirements.is_marker
        return {
            bucket: {actor: seq for actor, seq in self._own(bucket).items() if not is_marker(bucket, actor)}
            for bucket in self._store.buckets.names()
        }

    def undelivered(self, written: Mapping[str, Clock]) -> int:
        """Return how many of these local events no other holder is known to have received, on disk or not."""
        count = 0
        for bucket, events in written.items():
            received = [peer.clock.get(bucket, {}) for peer in self._peers(bucket)]
            for actor, durable in self._confirmed(bucket).items():
                count += max(events.get(actor, 0) - max([durable, *(clock.get(actor, 0) for clock in received)]), 0)
        return count

    def staleness(self, bucket: str, now: float, wall_ms: int) -> float | None:
        """Return the seconds since the bucket was last known to have all that another holder had, or None."""
        if not self._other_holders(bucket):
            return 0.0
        for peer in self._peers(bucket):
            if (peer.announced or bucket in peer.clock) and self._ctx.replica.has(bucket, peer.clock.get(bucket, {})):
                self._current_at[bucket] = max(peer.detector.last, self._current_at.get(bucket, peer.detector.last))
        return max(now - self._current_at[bucket], 0.0) if bucket in self._current_at else None

    def settled(self) -> bool:
        """Return whether no bucket is being loaded or dropped."""
        holding = self._ctx.replica.holding()
        return holding is None or holding.wanted == holding.ready

    def begin(self, now: float) -> Callable[[], RoundState]:
        """Begin a round, and return the function that reports its state."""
        buckets, asked_at = self._store.buckets, self._ctx.want_answers()
        written = {name: buckets.clock(name) for name in buckets.names()}
        reported: dict[str, dict[str, Clock]] = {}  # peer -> its version vectors once it had heard from us again
        self._engine.local(now)

        def state() -> RoundState:
            partners = self._ctx.partners()
            for peer in partners:
                if peer.answered > asked_at:
                    reported.setdefault(peer.node, dict(peer.clock))
            unsent = {name for name, clock in written.items() if self._unconfirmed(name, clock)}
            cut_off = {name for name in unsent if all(peer.link is None for peer in self._peers(name))}
            left = (unsent - cut_off).union(
                self._loading(), *(self._behind(reported.get(p.node, {})) for p in partners)
            )
            done = self.online() and not left and all(peer.node in reported for peer in partners)
            blocked = dict.fromkeys(sorted(cut_off), "no other holder is linked")
            return RoundState(done, self.pending(None), (*sorted(left),), blocked, self._engine.transfers.taken)

        return state

    def _behind(self, clocks: Mapping[str, Clock]) -> list[str]:
        held = (name for name in clocks if self._engine.access(name) == HELD)
        return [name for name in held if not self._ctx.replica.has(name, clocks[name])]

    def _loading(self) -> list[str]:
        holding = self._ctx.replica.holding()
        return [] if holding is None else [each for each in holding.wanted if not subsumes(holding.ready, each)]

    def _other_holders(self, bucket: str) -> list[str]:
        return [name for name in self._engine.placement().ready_holders(bucket) if name != self._store.node]

    def _peers(self, bucket: str) -> list[Peer]:
        return [self._ctx.peers[name] for name in self._other_holders(bucket) if name in self._ctx.peers]

    def _unconfirmed(self, bucket: str, written: Clock) -> int:
        """Return how many of this node's events in `written` no other holder has reported as durable."""
        return sum(max(written.get(actor, 0) - seq, 0) for actor, seq in self._confirmed(bucket).items())

    def _confirmed(self, bucket: str) -> Clock:
        """Return, for each of this node's actors, the last event that another holder has reported as durable."""
        if not self._other_holders(bucket):
            return {}
        store = self._store
        durable = [store.buckets.floor(bucket), *(peer.synced.get(bucket, {}) for peer in self._peers(bucket))]
        return {actor: max(clock.get(actor, 0) for clock in durable) for actor in self._own(bucket)}

    def _own(self, bucket: str) -> Clock:
        """Return the entries of this node's actors. One that was retired has none: its events are on every disk."""
        store = self._store
        clock = store.buckets.clock(bucket)
        return {actor: seq for actor, seq in clock.items() if store.identity.node_of(actor) == store.node}
