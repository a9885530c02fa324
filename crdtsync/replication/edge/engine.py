"""The replication engine of an edge node. It is driven exactly like `replication.engine.Engine`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from crdtsync.clocks.hybrid import stamp_of_ms
from crdtsync.config import Config
from crdtsync.errors import ConfigError, EnvironmentFault, MembershipMisuse, PeerFault
from crdtsync.membership.placement import RESERVED, Placement, check_patterns, normalized
from crdtsync.membership.records import Holding
from crdtsync.replication import messages as m
from crdtsync.replication import peers as states
from crdtsync.replication.context import Context, Random
from crdtsync.replication.edge import status
from crdtsync.replication.edge.departure import Departure
from crdtsync.replication.edge.holdings import Holdings
from crdtsync.replication.edge.session import Batches
from crdtsync.replication.edge.uplinks import Uplinks
from crdtsync.replication.effects import Effect
from crdtsync.replication.links.handshake import Refusal
from crdtsync.replication.peers import Link
from crdtsync.replication.store_protocol import GcResult, ReplicaStore
from crdtsync.replication.validate import check

BATCH_DELAY = 0.01  # seconds for which local writes are collected; each batch costs one sync


class EdgeEngine:
    """The state machine of one device. Drive it from one thread; methods that say so may be called from any."""

    holds_all = False

    def __init__(
        self, store: ReplicaStore, settings: Config, rng: Random, now: float, wall_ms: int, address: str = ""
    ) -> None:
        """`now` is monotonic seconds, and `wall_ms` is Unix time in milliseconds. `address` is ignored."""
        ctx = self.ctx = Context(store, settings, rng, now, wall_ms, "")
        self.holdings, self.batches = Holdings(ctx), Batches(ctx, BATCH_DELAY)
        self.uplinks = Uplinks(ctx, self.holdings, self.batches)
        self.collected: dict[str, GcResult] = {}  # bucket -> result of its last garbage collection
        self.round_asked = self.round_done = 0
        self._departure: Departure | None = None
        self._beat_at = self._collect_at = now
        self._seen: dict[str, m.Clock] = {}  # bucket -> its version vector at the sessions' last notification
        self._written = False  # whether any bucket may have changed since then
        self._wakeup_at: float | None = None

    # -- the event loop
    def receive(self, link: int, message: m.Message, now: float, wall_ms: int) -> None:
        """Handle a message from a link. An invalid message neither raises nor changes replicated state."""
        ctx, known = self.ctx, self.uplinks.link(link)
        ctx.now, ctx.wall_ms = max(ctx.now, now), wall_ms
        if known is None:
            return
        try:
            check(message, ctx.settings)
            self.uplinks.receive(known, message)
            self._advance()
        except PeerFault as fault:
            ctx.counters["peer_faults"] += 1
            ctx.count(fault, known.address)
            self.uplinks.refuse(known, Refusal("fault", fault.message))
        except EnvironmentFault as error:
            ctx.count(error)

    def tick(self, now: float, wall_ms: int) -> None:
        """Run the timers that are due."""
        ctx = self.ctx
        ctx.lateness.ran(self._wakeup_at, now)
        ctx.now, ctx.wall_ms, self._wakeup_at = max(ctx.now, now), wall_ms, None
        for step in (self._beat, self._collect, self._send, self.uplinks.tick, self._advance, self._save):
            try:
                step()
            except EnvironmentFault as error:
                ctx.count(error)

    def local(self, now: float, buckets: Iterable[str] = ()) -> None:
        """Schedule a push after a local write."""
        self._at(now)
        if self.uplinks.open:
            self._written = True
            self.batches.schedule()

    def next_wakeup(self) -> float | None:
        """Return the time by which `tick` must be called next."""
        timers = self._beat_at, self._collect_at, self.holdings.save_at, self.batches.due(), self.uplinks.due()
        self._wakeup_at = min(timers)
        return self._wakeup_at

    def take_effects(self) -> list[Effect]:
        """Return and clear the pending effects, in order; see `driver.Driver`."""
        effects, self.ctx.effects = self.ctx.effects, []
        return effects

    def _at(self, now: float) -> None:
        self.ctx.now = max(self.ctx.now, now)

    # -- timers
    def _beat(self) -> None:
        ctx = self.ctx
        if ctx.now < self._beat_at:
            return
        self._beat_at = ctx.now + ctx.settings.heartbeat_interval
        self.batches.reads.expire()
        self.uplinks.timekeeper.beat()
        for uplink in self.uplinks.open.values():
            if uplink.session.is_silent():
                ctx.counters["peers_suspected"] += 1
                self.uplinks.close(uplink.link, "silent", failed=True)
            else:
                uplink.beat()
        self.uplinks.review_members()
        self._drop_unwanted()

    def _drop_unwanted(self, force: bool = False) -> None:
        if self.holdings.dropping and self.holdings.drop(force):
            self.uplinks.replan()

    def _collect(self) -> None:
        """Collect the tombstones below the GC horizon, which only a server raises. All replicas have those."""
        ctx, store = self.ctx, self.ctx.store
        if ctx.now < self._collect_at:
            return
        self._collect_at = ctx.now + ctx.settings.collect_interval
        intact = [bucket for bucket in self.holdings.names() if not store.resync.is_pending(bucket)]
        self.collected = {b: store.gc.collect(b, store.buckets.floor(b), stamp_of_ms(ctx.wall_ms)) for b in intact}
        ctx.counters["rows_collected"] += sum(result.rows for result in self.collected.values())

    def _send(self) -> None:
        if self._written and self.batches.send_at <= self.ctx.now:
            self._written, before = False, self._seen
            self._seen = {bucket: self.ctx.store.buckets.clock(bucket) for bucket in self.holdings.names()}
            changed = [bucket for bucket, clock in self._seen.items() if before.get(bucket) is not clock]
            for uplink in self.uplinks.open.values():
                uplink.session.changed(filter(uplink.shares, changed))
        self.batches.tick()

    def _save(self) -> None:
        if self.holdings.save_at <= self.ctx.now:
            self.holdings.save()

    def _advance(self) -> None:
        """Complete what the latest event allows: loading, rounds of `sync_now`, and leaving."""
        ctx, uplinks = self.ctx, self.uplinks
        for uplink in uplinks.open.values():
            uplink.advance(self.round_asked)
        done = min((uplink.round_done for uplink in uplinks.open.values()), default=0) if uplinks.covered else 0
        if done > self.round_done:
            self.round_done = done
            self.holdings.save()  # the caller may be about to exit
            ctx.notify("synced", round=done)
        if self._departure is not None and uplinks.ending is None and self._departure.is_ready():
            uplinks.end_leases()
        if ctx.state == states.LEAVING and uplinks.stopped and uplinks.ending is not None:
            ctx.state = states.step(states.NODE_STATES, ctx.state, states.LEFT)
            ctx.notify("state", state=ctx.state, reason="the servers have all its changes")

    # -- links
    def link_up(
        self, link: int, address: str, outgoing: bool, now: float, node: str = "", edge_role: str | None = None
    ) -> None:
        """Handle a new connection. `node` is the name in the peer's certificate."""
        self._at(now)
        self.uplinks.link_up(Link(link, address, outgoing and edge_role is None, self.ctx.now, node))

    def link_moved(self, link: int, now: float) -> None:
        """Note that a large message is crossing a slow link."""
        self._at(now)
        if link in self.uplinks.open:
            self.uplinks.open[link].session.on_moved()

    def link_down(self, link: int, now: float) -> None:
        """Handle a closed connection."""
        self._at(now)
        known = self.uplinks.link(link)
        if known is not None:
            self.uplinks.closed(known, "down", failed=True)

    def connect_failed(self, address: str, now: float) -> None:
        """Handle a failed attempt to dial an address."""
        self._at(now)
        self.uplinks.connect_failed(address)

    def resolved(self, name: str, addresses: Sequence[str], now: float) -> None:
        """Handle the lookup of a "host:port" with a DNS name. `addresses` is empty if it failed."""
        self._at(now)
        self.uplinks.routes.names.update(name, addresses)

    # -- from any thread
    @property
    def state(self) -> str:
        """The node state: "member" (also while offline), "leaving" or "left"."""
        return self.ctx.state

    @property
    def writable(self) -> bool:
        """Whether local writes are allowed. Read it under the store's lock."""
        return self.ctx.state == states.MEMBER

    @property
    def online(self) -> bool:
        """Whether a session with a server is open."""
        return bool(self.uplinks.open)

    @property
    def loaded(self) -> bool:
        """Whether every bucket that the node can get has been copied once."""
        return self.uplinks.is_loaded()

    @property
    def refusal(self) -> dict[str, Any] | None:
        """The address, code, text and hint of the latest refusal since a session last opened."""
        return self.uplinks.refusal

    def access(self, bucket: str) -> str:
        """Return "held", "read_only", "loading", "dropping" or "absent". A writer holds the store's lock."""
        return self.holdings.access(bucket)

    def pending(self, bucket: str | None = None) -> int:
        """Return the number of local changes, in one bucket or in all, that no server is known to have on disk."""
        return self.holdings.pending(bucket)

    def unsent(self, bucket: str) -> list[str]:
        """Return the sorted keys of a bucket that have a pending change, which may be their deletion."""
        return self.holdings.unsent(bucket)

    def synced_at(self, bucket: str) -> int | None:
        """Return the Unix time in milliseconds at which the node last had all that its server had of a bucket."""
        return self.holdings.synced_at(bucket)

    def holding(self) -> Holding:
        """Return the patterns that the node wants, and those of which it has a copy."""
        holdings = self.holdings
        return Holding(holdings.wanted, normalized([*holdings.saved.loaded, *holdings.dropping]))

    def placement(self) -> Placement:
        """Return which server holds which bucket, as last heard."""
        return self.ctx.replica.placement()

    # -- operations for the node
    def set_buckets(self, patterns: Iterable[str] | None, force: bool, now: float) -> None:
        """Hold these buckets until the next restart; None means all. Raises ConfigError, DiskFull.

        Any other bucket is deleted once a server has all its changes or, with `force`, at once.
        """
        self._at(now)
        try:
            wanted = check_patterns(patterns)
        except ValueError as error:
            raise ConfigError(f"Invalid buckets: {error}.") from None
        if any(pattern.startswith(RESERVED) for pattern in wanted):
            raise ConfigError("An edge node cannot hold a reserved bucket.")
        self.holdings.want(wanted)
        self.ctx.notify("placement")
        try:
            self._drop_unwanted(force)
        finally:
            self.uplinks.hurry()

    def sync_now(self, now: float) -> int:
        """Exchange all changes with the servers, dialing at once if necessary. Return the number of this round."""
        self._at(now)
        self.round_asked += 1
        self.uplinks.hurry()
        self._advance()
        return self.round_asked

    def sync_progress(self) -> dict[str, Any]:
        """Return the progress of the latest round; see `status.progress`."""
        return {"round": self.round_asked, "done": self.round_done} | status.progress(self.ctx, self.uplinks)

    def leave(self, now: float, force: bool = False) -> None:
        """Stop taking writes, hand over what the servers lack, and end the leases. `state` is "left" after that.

        `force` changes nothing, because an edge node is never the last holder of a bucket.
        """
        ctx = self.ctx
        self._at(now)
        if ctx.state != states.MEMBER:
            raise MembershipMisuse(f"{ctx.store.node} is {ctx.state} and cannot leave.")
        with ctx.store.lock:  # writers check the state under this lock
            ctx.state = states.step(states.NODE_STATES, ctx.state, states.LEAVING)
        ctx.notify("state", state=ctx.state, reason="leave() was called")
        self.local(now)
        self.uplinks.hurry()
        self._departure = Departure(ctx, self.holdings, self.uplinks)
        self._advance()

    def join(self, addresses: Sequence[str], now: float) -> list[str]:
        """Add addresses of servers, and return those that are new."""
        self._at(now)
        if self.ctx.state != states.MEMBER:
            raise MembershipMisuse(f"The node cannot join while it is {self.ctx.state}.", hint="Open it again.")
        routes = self.uplinks.routes
        fresh = [address for address in dict.fromkeys(addresses) if address not in routes.seeds]
        routes.seeds += fresh
        self.uplinks.hurry()
        return fresh

    def met(self, addresses: Iterable[str]) -> bool:
        """Return whether a session is open. Further addresses are dialed only when they are needed."""
        return self.online

    def give_up_joining(self, addresses: Iterable[str], now: float) -> bool:
        """Forget these addresses."""
        gone = set(addresses)
        self.uplinks.routes.seeds = [address for address in self.uplinks.routes.seeds if address not in gone]
        return True

    def found(self, now: float) -> None:
        """Raise MembershipMisuse."""
        raise MembershipMisuse("An edge node cannot found a cluster.", hint="Do that on a server.")

    def evict(self, node: str, force: bool, now: float) -> None:
        """Raise MembershipMisuse."""
        raise MembershipMisuse("An edge node has no vote, and cannot evict a member.", hint="Do that on a server.")

    def reachable(self) -> list[str]:
        """Return the names of the linked servers."""
        return sorted(uplink.server for uplink in self.uplinks.open.values())

    def hurry(self, now: float) -> None:
        """Send what is pending, and dial the servers that are needed now, whatever their backoff."""
        self.local(now)
        self.uplinks.hurry()

    def is_dialing(self) -> bool:
        """Return whether a dial may still give a session: not every useful address has failed since `hurry`."""
        return self.uplinks.is_dialing()

    def is_receiving(self, round: int) -> bool:
        """Return whether a server that has answered may have more than this node, as of that round of `sync_now`."""
        uplinks = self.uplinks
        return uplinks.greeting is not None or not all(each.has_received(round) for each in uplinks.open.values())

    def close(self, now: float) -> None:
        """Begin shutdown by sending what is pending. Poll `drained`, then call `bye`."""
        self.local(now)

    def drained(self) -> bool:
        """Return whether no linked server could take a pending change."""
        unconfirmed = filter(self.holdings.unconfirmed, self.holdings.names())
        return not any(uplink.may_send(bucket) for bucket in unconfirmed for uplink in self.uplinks.open.values())

    def bye(self, now: float) -> None:
        """Close every link. The leases go on."""
        self._at(now)
        for uplink in self.uplinks.open.values():
            self.ctx.send(uplink.link, m.Bye(reason="closing"))
        self.uplinks.close_all("closing")
        self.uplinks.stopped = True
        try:
            self.holdings.save()
        except EnvironmentFault as error:
            self.ctx.count(error)

    def token_lost(self, bucket: str, clock: m.Clock) -> bool:
        """Return False: an edge node cannot know that no other node has an event."""
        return False

    def lost(self, clocks: Mapping[str, m.Clock]) -> bool:
        """Return False, as `token_lost`."""
        return False

    def status(self) -> dict[str, Any]:
        """Return the status report as plain values; see `status.snapshot`."""
        return status.snapshot(self.ctx, self.uplinks, self.collected)
