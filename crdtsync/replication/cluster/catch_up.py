"""Decides when a member that has started again has what it missed.

It has caught up once its first dials have ended, and it has all that each linked member had in its first heartbeat. It
gives up on a dial after `connect_timeout`, and on the transfers after `join_timeout` without progress.

A node cannot tell whether its directory is an old copy. So after it has given up, it may lack even its own writes.
`is_current` is for the operations that must not run without them.
"""

from __future__ import annotations

from crdtsync.membership.placement import HELD
from crdtsync.membership.workers import is_worker
from crdtsync.replication import peers as states
from crdtsync.replication.context import Context, log
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.messages import Clock
from crdtsync.replication.peers import Peer
from crdtsync.replication.sync.transfers import Transfers

ALONE_SECONDS = 3.0  # after its start, when a member that has reached no other warns of that


class CatchUp:
    """Follows the start of one member. Call `check` after every event while `is_pending`."""

    def __init__(self, ctx: Context, dialer: Dialer, transfers: Transfers) -> None:
        self.ctx, self._dialer, self._transfers = ctx, dialer, transfers
        self._unheard = self._others()
        self._goals: dict[str, dict[str, Clock]] = {}  # by member and bucket
        self._unconfirmed = set(ctx.store.buckets.names() if self._unheard else ())  # buckets that may be old copies
        self._started_at = self._moved_at = ctx.now
        self._taken = transfers.taken
        self.is_alone = False  # it serves without having reached a member, and has not warned of that yet
        self.is_pending = bool(self._unheard) and ctx.state in (states.MEMBER, states.STARTING_OVER)

    def on_heartbeat(self, peer: Peer, is_first: bool) -> None:
        """Note what a member has. `is_first` is true for the first heartbeat on a link."""
        if (self.is_pending or self._unconfirmed) and peer.announced and peer.state == states.MEMBER:
            # A large heartbeat comes in several messages, so later buckets count too.
            goal = peer.clock | ({} if is_first else self._goals.get(peer.node, {}))
            self._goals = self._goals | {peer.node: goal}  # replaced, because other threads read it

    def on_joined(self) -> None:
        """Note that the buckets are a member's copies."""
        self._unconfirmed = set()

    def is_current(self, bucket: str) -> bool:
        """Return whether this node has caught up with another holder of a bucket since its start, or there is none.

        Any thread may call this, under the store's lock.
        """
        if bucket not in self._unconfirmed:
            return True
        replica = self.ctx.replica
        others = set(replica.placement().ready_holders(bucket)) - {self.ctx.store.node}
        goals = (clocks[bucket] for name, clocks in self._goals.items() if name in others and bucket in clocks)
        if others and (self.is_pending or not any(replica.has(bucket, goal) for goal in goals)):
            return False
        self._unconfirmed.discard(bucket)
        return True

    def check(self) -> None:
        """Send the notification "caught_up" if the wait is over."""
        ctx = self.ctx
        self._unheard = set(filter(self._may_answer, self._unheard))
        if self._taken != self._transfers.taken:
            self._taken, self._moved_at = self._transfers.taken, ctx.now
        ahead = [name for name, clocks in self._goals.items() if self._lacks(clocks)]
        if ahead or self._unheard:
            patience = ctx.settings.join_timeout if ctx.ready_links() else ctx.settings.connect_timeout
            patience += max((asked.read_seconds for asked in self._transfers.asked.values()), default=0)
            if ctx.now < self._moved_at + patience:
                return
        if ahead:
            log.warning("%s: cannot catch up with %s, and serves data that is stale", ctx.store.node, ", ".join(ahead))
        self.is_alone = not self._goals and any(not is_worker(name) for name in self._others())
        self.is_pending = False
        ctx.notify("caught_up")

    def warn_if_still_alone(self) -> None:
        """Call it after every event while `is_alone`. Members that start together get time to find each other."""
        ctx = self.ctx
        if ctx.ready_links():
            self.is_alone = False
        elif ctx.now >= self._started_at + ALONE_SECONDS:
            log.warning("%s: has reached no other member, and serves data that may be stale", ctx.store.node)
            self.is_alone = False

    def _others(self) -> set[str]:
        return set(filter(self.ctx.is_member, self.ctx.store.identity.members())) - {self.ctx.store.node}

    def _may_answer(self, name: str) -> bool:
        """Return whether a member's first heartbeat is still to be expected."""
        ctx, peer = self.ctx, self.ctx.peers.get(name)
        if peer is not None and peer.link is not None:
            return not peer.announced
        if name in self._goals or ctx.now >= self._started_at + ctx.settings.connect_timeout:
            return False
        self._dialer.due()  # which brings its targets up to date
        targets = (target for target in self._dialer.targets.values() if target.node in (name, ""))
        is_greeting = any(link.state == states.GREETING for link in ctx.links.values())
        return is_greeting or ctx.state == states.STARTING_OVER or any(not target.failed_last for target in targets)

    def _lacks(self, clocks: dict[str, Clock]) -> bool:
        replica = self.ctx.replica
        return self.ctx.state == states.STARTING_OVER or any(
            replica.access(bucket) == HELD and not replica.has(bucket, clock) for bucket, clock in clocks.items()
        )
