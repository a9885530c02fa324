"""Decides when a member that has started again has what it missed.

It has caught up once its first dials have ended, and it has all that each linked member had in its first heartbeat. It
gives up on a dial after `connect_timeout`, and on the transfers after `join_timeout` without progress.
"""

from __future__ import annotations

from crdtsync.membership.placement import HELD
from crdtsync.membership.workers import is_worker
from crdtsync.replication import peers as states
from crdtsync.replication.context import Context, log
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.messages import Clock
from crdtsync.replication.sync.transfers import Transfers

ALONE_SECONDS = 3.0  # after its start, when a member that has reached no other warns of that


class CatchUp:
    """Follows the start of one member. Call `check` after every event while `is_pending`."""

    def __init__(self, ctx: Context, dialer: Dialer, transfers: Transfers) -> None:
        self.ctx, self._dialer, self._transfers = ctx, dialer, transfers
        self._unheard = self._others()
        self._goals: dict[str, dict[str, Clock]] = {}  # by member and bucket
        self._started_at = self._moved_at = ctx.now
        self._taken = transfers.taken
        self.is_alone = False  # it serves without having reached a member, and has not warned of that yet
        self.is_pending = bool(self._unheard) and ctx.state in (states.MEMBER, states.STARTING_OVER)

    def check(self) -> None:
        """Send the notification "caught_up" if the wait is over."""
        ctx = self.ctx
        self._note_heartbeats()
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

    def _note_heartbeats(self) -> None:
        for peer in self.ctx.ready_peers():
            if peer.announced and peer.state == states.MEMBER:
                # A large heartbeat comes in several messages, so later buckets count too.
                self._goals[peer.node] = peer.clock | self._goals.get(peer.node, {})
        self._unheard = set(filter(self._may_answer, self._unheard))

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
