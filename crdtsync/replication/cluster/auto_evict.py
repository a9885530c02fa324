"""Automatic eviction of silent members (`cluster.evict_after`), by the same vote as a manual eviction.

A member proposes to evict a peer that it has not heard from for `evict_after` seconds, and puts that duration in the
ballot. A voter agrees only if it has observed the same silence. Otherwise it relays the victim's latest heartbeat, and
the proposer withdraws. So neither one node's clock nor a minority can evict a member.

RULE: silence counts only while this node is listening, that is, while its loop runs and it reaches a majority of the
counted nodes. The count restarts after a restart, a pause or a partition, because the other nodes may have heard the
member meanwhile. Only the engine's monotonic time is used.
RULE: a spoke is never evicted for silence, and proposes no eviction. It is expected to be away, with unsent writes.
"""

from __future__ import annotations

from typing import Any

from crdtsync.membership.records import MEMBER, Ballot, MemberRecord
from crdtsync.membership.votes import absences, binding, is_majority
from crdtsync.membership.workers import is_worker, without_workers
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.eviction import VOTES_TIMEOUT, Eviction
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.links.heartbeat import Heartbeats

# Seconds (at most a fifth of evict_after) that this node may be partitioned or paused before the count restarts. Short
# gaps are normal: TLS links are reopened every connection_age_max, and peers restart.
GAP_MAX = 60.0
PROPOSAL_STAGGER = 2 * VOTES_TIMEOUT  # seconds that a member waits per reachable lower-named member before it proposes
RETRY_MAX = 600.0  # seconds between failed proposals; at most a tenth of evict_after

Heard = tuple[int, float, float]  # epoch of the record, time last heard directly, time last heard via a relay


class Silence:
    """The start of a member's silence, in seconds of listening."""

    def __init__(self, heard: Heard, listened: float) -> None:
        self.heard, self.listened = heard, listened


class AutoEviction:
    """Measures the silence of members, proposes evictions and checks the proposals of other nodes."""

    def __init__(self, ctx: Context, eviction: Eviction, heartbeats: Heartbeats) -> None:
        self.ctx, self.eviction, self.heartbeats = ctx, eviction, heartbeats
        self.after = ctx.settings.cluster.evict_after  # seconds; 0 disables automatic eviction
        self.gap = min(GAP_MAX, self.after / 5) if self.after else GAP_MAX
        self.interval = min(ctx.settings.heartbeat_interval, self.gap / 4)  # seconds between checks
        self.check_at = self.checked_at = ctx.now
        self.listened = self.isolated = 0.0  # total seconds of listening; consecutive seconds without a majority
        self.silences: dict[str, Silence] = {}
        self.known_since: dict[str, float] = {}  # member -> when this incarnation first saw its record
        self.retry_at: dict[str, float] = {}  # member -> earliest time of the next proposal
        self.disputed: dict[Ballot, tuple[int, int]] = {}  # declined proposal -> heartbeat relayed against it

    # -- measuring silence
    def _listen(self) -> None:
        """Add the time since the last check to every silence, or restart the count."""
        ctx = self.ctx
        passed, self.checked_at = ctx.now - self.checked_at, ctx.now
        if passed > self.gap:
            self._restart_count(f"did not run for {passed:.1f} s", first=True)
        elif self._has_majority():
            self.listened += passed
            self.isolated = 0.0
        else:
            self.isolated += passed
            if self.isolated > self.gap:
                self._restart_count("cannot reach a majority of the members", first=self.isolated - passed <= self.gap)
        members = ctx.store.identity.members()
        others = [r for r in members.values() if r.state == MEMBER and r.node != ctx.store.node]
        self.silences = {record.node: self._silence(record) for record in others}
        self.known_since = {node: self.known_since.get(node, ctx.now) for node in self.silences}
        self.retry_at = {node: at for node, at in self.retry_at.items() if node in self.silences}

    def _has_majority(self) -> bool:
        ctx = self.ctx
        return ctx.is_active() and is_majority(ctx.store.identity.members(), [*ctx.reachable(), ctx.store.node])

    def _restart_count(self, why: str, first: bool) -> None:
        if self.after and first:  # log once per partition
            self.ctx.counters["absences_counted_anew"] += 1
            log.info("%s: restarting the evict_after timers because this node %s", self.ctx.store.node, why)
        self.silences.clear()

    def _silence(self, record: MemberRecord) -> Silence:
        peer, known = self.ctx.peers.get(record.node), self.silences.get(record.node)
        heard = (record.epoch, *self._heard_at(record.node))
        linked = peer is not None and peer.link is not None
        return Silence(heard, self.listened) if known is None or known.heard != heard or linked else known

    def _heard_at(self, node: str) -> tuple[float, float]:
        """Return when a member was last heard directly, and when through another node."""
        peer, reached_at = self.ctx.peers.get(node), self.ctx.reached_at.get(node, 0.0)
        return (0.0, reached_at) if peer is None else (peer.detector.last, max(peer.relayed_at, reached_at))

    def silent(self, node: str) -> float:
        """Return the seconds of listening since a member was last heard."""
        silence = self.silences.get(node)
        peer = self.ctx.peers.get(node)
        if silence is None or (peer is not None and peer.link is not None):
            return 0.0
        fresh = silence.heard[1:] != self._heard_at(node)
        return 0.0 if fresh else self.listened - silence.listened

    # -- voting
    def agrees(self, ballot: Ballot) -> bool:
        """Return whether to vote for a proposal. An operator's proposal needs no silence."""
        if not ballot.absent:
            return True
        if self.ctx.now - self.checked_at > self.gap:
            return False  # just resumed from a pause, which `_listen` has not seen yet
        if ballot.victim in self.ctx.replica.roster().spokes or ballot.victim in self.ctx.intermediaries():
            return False
        return bool(self.after) and self.silent(ballot.victim) >= max(self.after, ballot.absent)

    def _review_proposals(self) -> None:
        """Vote for proposals that arrived early and are now due, and dispute the others."""
        ctx = self.ctx
        proposals = absences(ctx.store.identity.members(), ctx.store.node)
        if any(self.agrees(ballot) for ballot in proposals):
            self.eviction.on_members_changed()
        self.disputed = {
            ballot: latest_heartbeat for ballot, latest_heartbeat in self.disputed.items() if ballot in proposals
        }
        for ballot in proposals:
            if ballot.victim != ctx.store.node and not self.agrees(ballot):
                self._dispute(ballot)

    def _dispute(self, ballot: Ballot) -> None:
        """Relay the victim's latest heartbeat. If it is new to the proposer, the proposer withdraws."""
        ctx, author = self.ctx, self.ctx.peers.get(ballot.victim)
        if ballot not in self.disputed:
            ctx.counters["absences_disputed"] += 1
            silent = self.silent(ballot.victim)
            log.warning(
                "%s: not voting to evict %s (proposed by %s): silent here for %.1f s of the required %d s",
                ctx.store.node, ballot.victim, ballot.proposer, silent, ballot.absent,
            )  # fmt: skip
        latest_heartbeat = author.latest_heartbeat if author is not None else (0, 0)
        if author is not None and latest_heartbeat > self.disputed.get(ballot, (0, 0)):
            for link in ctx.ready_links():
                if link.peer is not author:
                    self.heartbeats.relay_liveness(link, author)
        self.disputed[ballot] = latest_heartbeat

    # -- proposing
    def _propose(self) -> None:
        ctx = self.ctx
        if not self.after or ctx.state != states.MEMBER or not self._has_majority() or self.eviction.busy():
            return
        if is_worker(ctx.store.node) or binding(ctx.store.identity.members(), ctx.store.node) is not None:
            return
        rank = sum(name < ctx.store.node for name in without_workers(ctx.reachable()))
        for node in () if ctx.settings.is_spoke else sorted(self.silences.keys() - ctx.replica.roster().spokes):
            due = self.silent(node) >= self.after + rank * PROPOSAL_STAGGER
            if due and ctx.now >= self.retry_at.get(node, 0.0):
                self.retry_at[node] = ctx.now + ctx.jitter(max(2 * PROPOSAL_STAGGER, min(self.after / 10, RETRY_MAX)))
                ctx.counters["absences_proposed"] += 1
                log.warning("%s: proposing to evict %s, silent for %d s", ctx.store.node, node, self.after)
                self.eviction.propose_absent(node, self.after)
                return

    def _withdraw(self) -> None:
        """RULE: a member that is heard before the vote completes is not evicted."""
        victim = self.eviction.absent_victim()
        if victim and self.silent(victim) < self.after:
            self.ctx.counters["absences_withdrawn"] += 1
            self.eviction.withdraw(f"{victim} has been heard")

    # -- status
    def status(self, node: str, is_reached: bool = False) -> dict[str, Any]:
        """Return the `absent` and `evicted_in` status fields of a member, in seconds.

        `absent` is the time since it was last heard, and `evicted_in` the time until its eviction is proposed. Both are
        None for this node and for linked peers, and if the member `is_reached` through one. `evicted_in` is also None
        for a spoke, and while this node is not listening.
        """
        silence = self.silences.get(node)
        peer = self.ctx.peers.get(node)
        if silence is None or is_reached or (peer is not None and peer.link is not None):
            return {"absent": None, "evicted_in": None}
        is_timed = self.after and node not in self.ctx.replica.roster().spokes and self._has_majority()
        due = max(self.after - self.silent(node), 0.0) if is_timed else None
        last = max(silence.heard[1:]) or self.known_since[node]
        return {"absent": self.ctx.now - last, "evicted_in": due}

    # -- timers
    def due(self) -> float:
        return self.check_at if self.after else NEVER  # if disabled, other timers' ticks are enough for `status`

    def tick(self) -> None:
        if self.ctx.now < self.check_at:
            return
        self.check_at = self.ctx.now + self.interval
        self._listen()
        if self.ctx.state == states.MEMBER and self.ctx.is_active():
            self._withdraw()
            self._review_proposals()
            self._propose()
