"""`bootstrap_expect`: empty nodes that share one configuration elect the one that founds the cluster.

1. A node that has met any part of a cluster takes no part. It only joins.
2. A node proposes itself, under a new random id, once it is linked to enough other empty nodes. It withdraws the
   proposal if that changes, or if one of them backs a lesser name.
3. A node votes for one proposal, durably, and is bound until the candidate says that the proposal is withdrawn.
4. A candidate founds the cluster when all the empty nodes linked to it have voted for it. The others then join it.

Votes travel in heartbeats. A withdrawn id is never used again, so a lost, repeated or late heartbeat does no harm.
Proposals are not stored: a candidate that restarts without its own member record has not founded anything.
docs/design/membership.md gives the assumptions.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crdtsync.replication import peers as states
from crdtsync.replication.cluster.bootstrap import STEP, Bootstrap
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.messages import Announce, FoundingState, Hello
from crdtsync.replication.peers import Link

REMIND_AFTER = 30.0  # seconds between warnings while the node waits
RETRY_AFTER = 2.0  # seconds before a step that the disk refused is repeated
NAMES_SHOWN = 8  # names or addresses listed in a message

Voters = dict[str, FoundingState]  # the linked nodes that take part, by name


class Founding:
    """This node's part in the election. It is idle without `bootstrap_expect`, and once a cluster is known."""

    def __init__(
        self,
        ctx: Context,
        dialer: Dialer,
        membership: Membership,
        bootstrap: Bootstrap,
        *,
        send: Callable[[Link], None],
    ) -> None:
        """`send` sends a heartbeat on a link."""
        self.ctx, self.dialer, self.membership, self.bootstrap, self.send = ctx, dialer, membership, bootstrap, send
        self.waiting = ctx.may_found()
        self.elected = self.waiting and ctx.me() is not None  # at a start: a crash interrupted `_found`
        self.proposal = 0  # the id of this node's open proposal
        self.candidate, self.vote = ctx.store.identity.founding_vote() if self.waiting else ("", 0)
        self.step_at, self.remind_at = ctx.now, ctx.now + REMIND_AFTER
        self.reported: dict[str, Any] | None = None

    # -- messages
    def on_hello(self, hello: Hello) -> None:
        """Note any Hello, even one that will be refused: it may still show that a cluster exists."""
        if hello.cluster or hello.state != states.JOINING:
            self._stand_down(hello.node)

    def on_heartbeat(self, link: Link, announce: Announce) -> None:
        """Note a peer's state. It knows of a cluster if it stops taking part, or has become a member since Hello."""
        if announce.members or announce.members_digest or (announce.founding is None and link.founding is not None):
            self._stand_down(announce.node)
        link.founding = announce.founding

    def state_for(self, link: Link) -> FoundingState | None:
        """Return this node's state for a heartbeat on `link`."""
        link.founding_sent = self._state(link)
        return link.founding_sent

    def _state(self, link: Link) -> FoundingState | None:
        if not self.waiting or self.elected:
            return None
        theirs = link.founding
        mine = theirs.vote if theirs is not None and theirs.candidate == self.ctx.store.node else 0
        return FoundingState(
            expect=self._configured(), proposal=self.proposal, candidate=self.candidate, vote=self.vote,
            withdrawn=0 if mine == self.proposal else mine,
        )  # fmt: skip

    def _stand_down(self, witness: str) -> None:
        if self.waiting and not self.elected:
            log.info("%s: %s knows of a cluster, so this node will join it", self.ctx.store.node, witness)
            self._finish()

    def _finish(self) -> None:
        self.waiting, self.proposal = False, 0
        self.ctx.notify("bootstrap", report=None)
        for link in self.ctx.ready_links():
            self.send(link)

    # -- the election
    def _step(self) -> None:
        voters = self._voters()
        if self.vote and self.candidate in voters and voters[self.candidate].withdrawn == self.vote:
            self._cast("", 0)
        if self.vote or len(voters) + 1 < self._needed(voters) or self._rival(voters):
            self.proposal = 0
        elif not self.proposal and self._settled():
            self.proposal = self.ctx.rng.getrandbits(64) | 1
        if self.elected or (self.proposal and self._settled() and not self._undecided(voters)):
            self._found()
        elif not self.vote and not self.proposal and self._settled():
            for name in sorted(name for name, state in voters.items() if state.proposal)[:1]:
                self._cast(name, voters[name].proposal)

    def _voters(self) -> Voters:
        links = ((peer.node, peer.link) for peer in self.ctx.ready_peers())
        return {name: link.founding for name, link in links if link is not None and link.founding is not None}

    def _configured(self) -> int:
        """Return `bootstrap_expect`, or more if two disjoint groups of that size would fit into `join`."""
        return max(self.ctx.settings.bootstrap_expect, len(set(self.ctx.settings.join)) // 2 + 1)

    def _needed(self, voters: Voters) -> int:
        """Return how many nodes must agree. If their settings differ, the greatest applies."""
        return max([self._configured(), *(state.expect for state in voters.values())])

    def _rival(self, voters: Voters) -> str:
        """Return the least name below this node's that a voter proposes or has voted for, or ""."""
        backed = (name if state.proposal else state.candidate for name, state in voters.items())
        return min((name for name in backed if name and name < self.ctx.store.node), default="")

    def _undecided(self, voters: Voters) -> list[str]:
        return [name for name, state in voters.items() if state.vote != self.proposal]

    def _settled(self) -> bool:
        """Return whether every seed has answered or failed. One of them may be a member."""
        return not self.dialer.untried_seeds() and all(peer.announced for peer in self.ctx.ready_peers())

    def _cast(self, candidate: str, proposal: int) -> None:
        """RULE: a vote is on disk before it is sent, or a restart could give this node a second one."""
        self.ctx.store.identity.put_founding_vote(candidate, proposal)
        self.candidate, self.vote = candidate, proposal

    def _found(self) -> None:
        """RULE: the member record is the decision, and is logged before the cluster id.

        A crash between the two is completed at the next start. In the other order it would leave a joiner of a cluster
        that has no member.
        """
        ctx, identity = self.ctx, self.ctx.store.identity
        self.elected = True
        identity.put_members([self.membership.own_record(1)])
        self.membership.found()
        ctx.persist()
        log.info("%s: founded cluster %016x", ctx.store.node, identity.cluster())
        ctx.counters["founded"] += 1
        self.bootstrap.become_first_member("elected to found the cluster")
        self._finish()

    # -- reporting
    def report(self) -> dict[str, Any] | None:
        """Return the value of `status()["bootstrap"]`: None unless the node is waiting."""
        if not self.waiting:
            return None
        voters = self._voters()
        seen, needed = sorted([self.ctx.store.node, *voters]), self._needed(voters)
        text = f"Sees {len(seen)} of {needed} expected nodes ({_listed(seen)}). Waiting for {self._obstacle(voters)}."
        return {"expect": needed, "seen": seen, "waiting_for": text}

    def _obstacle(self, voters: Voters) -> str:
        if self.vote:
            gone = "" if self.candidate in voters else " and cannot reach"
            return f"{self.candidate}, which this node has voted for{gone}"
        if (lacking := self._needed(voters) - len(voters) - 1) > 0:
            return f"{lacking} more, or for a member of an existing cluster, at {_listed(self.ctx.settings.join)}"
        if untried := self.dialer.untried_seeds():
            return f"an answer from {_listed(untried)}"
        if rival := self._rival(voters):
            return f"{rival} to found the cluster"
        return f"the votes of {_listed(self._undecided(voters)) or 'its peers'}"

    def _publish(self) -> None:
        """Send and log what has changed."""
        ctx, report = self.ctx, self.report()
        if report is None:
            return
        for link in ctx.ready_links():
            if link.founding_sent != self._state(link):
                self.send(link)
        if report != self.reported:
            self.reported = report
            log.info("%s: bootstrap_expect: %s", ctx.store.node, report["waiting_for"])
            ctx.notify("bootstrap", report=report)
        if ctx.now >= self.remind_at:
            self.remind_at = ctx.now + REMIND_AFTER
            log.warning("%s: no cluster yet. %s", ctx.store.node, report["waiting_for"])
            self.dialer.redial_seeds()

    # -- timers
    def due(self) -> float:
        return self.step_at if self.waiting and self.ctx.state == states.JOINING else NEVER

    def tick(self) -> None:
        if self.ctx.now >= self.due():
            self.step_at = self.ctx.now + RETRY_AFTER
            self._step()
            self._publish()
            self.step_at = self.ctx.now + STEP


def _listed(names: list[str] | tuple[str, ...]) -> str:
    return ", ".join(names[:NAMES_SHOWN]) + (", ..." if len(names) > NAMES_SHOWN else "")
