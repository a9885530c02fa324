"""Checks of the session guarantees: idempotent requests and tokens.

A retried request must return its first answer and change nothing, for as long as the node has its record, which is as
long as it has the write. A token is a version vector. Either every member eventually covers it, or its events were lost
with their author and every member eventually reports that.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from crdtsync.clocks.vector import covers, missing
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.positions import Token, check_feed, check_token
from crdtsync.devtools.sim.target import Target
from crdtsync.devtools.sim.workload import Operation
from crdtsync.devtools.sim.world import Violation, World
from crdtsync.storage.actors import PRIVATE
from crdtsync.storage.idempotency_table import Request, WriteOutcome

TOKENS_KEPT = 40  # most tokens per run
TOKEN_SHARE = 0.1  # share of writes after which a token is kept
FEED_STRIDE = 8  # at the end of a run, each node resumes a feed from every so many tokens
RETRY_SHARE = 0.5  # share of requests that are retried
RETRY_AFTER = (0.0, 1.5)  # s
RETENTION = 80_000  # seconds of wall time for which a node must remember a request id


class Answered(msgspec.Struct):
    """A request that a node has answered."""

    answer: WriteOutcome
    wall_ms: int
    required: bool = True  # whether the node must still remember it


class Sessions:
    """Records the answers and tokens that clients received, and checks the nodes against them."""

    def __init__(self, world: World, cluster: Target) -> None:
        self.world, self.cluster = world, cluster
        self.tokens: list[Token] = []
        self.known: dict[str, dict[tuple[str, str], Answered]] = {}  # node -> (bucket, request id) -> its answer
        # (incarnation, event) -> holders since the first wait
        self._held: dict[tuple[str, str, int, int], set[str]] = {}
        self.doubts: dict[str, dict[tuple[str, str], tuple[int, int, int]]] = {}  # per node; see `in_doubt`
        self._numbers = 0
        self.pending_retries = 0  # pending retries; a retry writes again if the original write was lost

    # -- requests
    def request(self, node: SimNode, bucket: str, operations: list[Operation]) -> bool:
        """Write under a new request id, and possibly schedule a retry. Return whether the write succeeded."""
        self._numbers += 1
        request = Request(f"r{self._numbers}", self._numbers.to_bytes(8, "big"))
        done = self.cluster.write(node, bucket, operations, request)
        if done is not None and done.answer is not None:
            if done.answer.repeated:
                raise Violation(f"request: {node.name} claims to have answered {request.id} before")
            self._note(node, bucket, request, done.answer)
        if self.world.rng.random() < RETRY_SHARE:
            wait = self.world.rng.uniform(*RETRY_AFTER)
            self.pending_retries += 1
            self.world.after(wait, lambda: self.retry(node, bucket, operations, request))
        return done is not None

    def retry(self, node: SimNode, bucket: str, operations: list[Operation], request: Request) -> None:
        """Retry a request, as a client does after a lost response."""
        self.pending_retries -= 1
        if not node.accepts(bucket):
            return
        known = self.known.get(node.name, {}).get((bucket, request.id))
        doubt = self.doubts.get(node.name, {}).pop((bucket, request.id), None)
        applied = doubt is not None and self._kept(node, bucket, *doubt)
        done = self.cluster.write(node, bucket, operations, request)
        if done is None or done.answer is None:
            return
        if doubt is not None and known is None and done.answer.repeated != applied:
            raise Violation(f"request: {node.name} crashed in {request.id}: applied {applied}, repeated {not applied}")
        self.world.count("request repeated" if done.answer.repeated else "request applied")
        if done.answer.repeated:
            if done.rows or (known is not None and done.answer[:2] != known.answer[:2]):
                raise Violation(f"request: {node.name} answers {request.id} with {done}, first answer: {known}")
            return
        if known is not None and known.required and abs(node.wall_ms() - known.wall_ms) < RETENTION * 1000:
            raise Violation(f"request: {node.name} applied {request.id} twice, first answer: {known}")
        self._note(node, bucket, request, done.answer)

    def _note(self, node: SimNode, bucket: str, request: Request, answer: WriteOutcome) -> None:
        self.known.setdefault(node.name, {})[bucket, request.id] = Answered(answer, node.wall_ms())

    def in_doubt(self, node: SimNode, bucket: str, request: Request) -> None:
        """Record a request interrupted by a crash. It took effect if its last event (index, actor, seq) survives."""
        own = node.replica.own_index()
        if own is not None:
            actor = node.replica.actor_id(own)
            last = len(self.cluster.checkers.history(bucket).by_actor[actor])
            self.doubts.setdefault(node.name, {})[bucket, request.id] = own, actor, last

    @staticmethod
    def _kept(node: SimNode, bucket: str, own: int, actor: int, last: int) -> bool:
        """Return whether a node's disk kept an event. After a power cut, the index may belong to another actor."""
        kept = node.replica.local_clock(bucket).get(own, 0) >= last
        return kept and (own == PRIVATE or node.replica.actor_id(own) == actor)

    def power_lost(self, node: SimNode) -> None:
        """Allow a node to forget requests that changed nothing. The others survive exactly if their events do."""
        for known in self.known.get(node.name, {}).values():
            known.required = known.required and known.answer.seq > 0

    def restarted(self, node: SimNode) -> None:
        """Require a restarted node to remember only the requests whose writes it still has."""
        for (bucket, _), known in self.known.get(node.name, {}).items():
            held = node.replica.local_clock(bucket).get(known.answer.actor, 0)
            known.required = known.required and held >= known.answer.seq

    def resync_started(self, node: SimNode) -> None:
        """Drop a node's in-doubt requests: a full resync replaces the events that would decide them."""
        self.doubts.pop(node.name, None)

    def forget(self, node: SimNode) -> None:
        """Drop a node's requests, because it continues with another directory or has lost data."""
        self.known.pop(node.name, None)
        self.doubts.pop(node.name, None)

    def started(self, node: SimNode) -> None:
        """Remove a restarted node from the holders of the events that it no longer has.

        A peer that has seen this incarnation may rightly report such an event as lost if no other node has it. An older
        copy of the directory may bring the event back later, but no peer can know before it sees that one.
        """
        for (_, bucket, actor, seq), had in self._held.items():
            if node.name in had and not self._has(node, bucket, actor, seq):
                had.discard(node.name)

    # -- tokens
    def wrote(self, node: SimNode, bucket: str) -> None:
        """After a write, sometimes keep its token and wait for it at another node."""
        if len(self.tokens) < TOKENS_KEPT and self.world.rng.random() < TOKEN_SHARE and node.replica.published():
            token = Token(bucket, node.replica.clock(bucket), node.store.buckets.clock(bucket))
            self.tokens.append(token)
            others = [other for other in self.cluster.writable() if other is not node and other.holds(bucket)]
            if others:
                reader = self.world.rng.choice(others)
                for wait in (0.0, 0.5, 2.0):
                    self.world.after(wait, lambda: self._wait(reader, token))

    def _wait(self, node: SimNode, token: Token) -> None:
        """Wait for a token at a node, which must not report events as lost that members still have."""
        if node.writable() and node.holds(token.bucket):
            check_token(node.replica, token)
            self._lost(node, token)

    def check_positions(self, nodes: Sequence[SimNode]) -> None:
        """Check some of the tokens at each node, also as positions in the change feed."""
        for at, node in enumerate(nodes):
            for token in self.tokens[at % FEED_STRIDE :: FEED_STRIDE]:
                if node.holds(token.bucket):
                    check_token(node.replica, token)
                    resumed = check_feed(node.replica, token, self.cluster.checkers.history(token.bucket))
                    self.world.count("feed resumed" if resumed else "feed not resumed")

    def _lost(self, node: SimNode, token: Token) -> bool:
        """Return whether a node reports a token as lost. Raises Violation if the report is wrong."""
        beyond = missing(node.replica.clock(token.bucket), token.clock)
        members = [other for other in self._members(node) if other.holds(token.bucket)] if beyond else []
        clocks = {other.name: other.replica.clock(token.bucket) for other in members}
        for actor, seq in beyond.items():
            question = (f"{node.name} {node.replica.boots}", token.bucket, actor, seq)
            holders = {name for name, clock in clocks.items() if clock.get(actor, 0) >= seq}
            had = self._held.setdefault(question, holders)
            if node.engine.token_lost(token.bucket, {actor: seq}):
                self.world.count("token called lost")
                if self._in_order() and (still := had & holders):
                    raise Violation(
                        f"tokens: {node.name} reports event {seq} of actor {actor:x} lost, {sorted(still)} have it"
                    )
                return True
        return False

    def _in_order(self) -> bool:
        """Return whether links keep the transport's guarantees. A lost or late announcement understates a state."""
        weather = self.cluster.plan.weather
        return not (weather.reordered or weather.late or weather.stale or (weather.loss and weather.breaks < 1))

    def _members(self, node: SimNode) -> list[SimNode]:
        """Return the writable nodes that `node` counts as members.

        Of two processes with one name, a node that has seen the later one ignores the earlier. A node also ignores its
        own clone.
        """
        members = node.replica.members()
        return [
            other
            for other in self.cluster.writable()
            if members.get(other.identity, (0, ""))[1] == "member"
            and (other is node or other.identity != node.identity)
            and not node.replica.knows_later(other.replica)
        ]

    @staticmethod
    def _has(node: SimNode, bucket: str, actor: int, seq: int) -> bool:
        return node.replica.clock(bucket).get(actor, 0) >= seq

    def waiting(self, nodes: Sequence[SimNode]) -> str:
        """Return "" if every member either covers each token or reports it as lost, else an unanswered wait.

        Nodes that lack a link to some member, as in a large cluster, cannot detect a loss and are skipped. Neither can
        edge nodes, or any node while an edge node has a lease on the bucket.
        """
        still, names = "", {node.identity for node in nodes if not node.edge}
        asking = [node for node in nodes if not node.edge and names <= {node.identity, *node.engine.reachable()}]
        for token in self.tokens:
            for node in asking:
                if not node.holds(token.bucket) or node.member.edges.may_hold_events(token.bucket):
                    continue
                if not covers(node.replica.clock(token.bucket), token.clock) and not self._lost(node, token):
                    still = f"tokens: {missing(node.replica.clock(token.bucket), token.clock)} at {node.name}"
        return still
