"""Loading: copying the existing buckets of the patterns that this member wants and does not have yet.

RULE: a bucket is pulled only from a holder that has answered. Its later heartbeats carry this node's record, so no
member collects a tombstone that the copy lacks.
RULE: the buckets of a pattern are known when a member that has all of the pattern has answered, or else when every
member has. Two first holders that did not know of each other would each collect what the other has not seen.
RULE: a local copy that no holder can replace is kept, even during a full resync.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.membership.placement import (
    LOADING,
    PATTERNS_MAX,
    by_priority,
    intersection,
    matches,
    overlaps,
    subsumes,
)
from crdtsync.membership.records import Holding
from crdtsync.replication import replica as verdicts
from crdtsync.replication.cluster.bootstrap import PULLS_AT_ONCE, Bootstrap
from crdtsync.replication.cluster.queries import Answer, Queries
from crdtsync.replication.context import Context
from crdtsync.replication.messages import Part
from crdtsync.replication.sync.transfers import RequestedPull, Transfers

Answers = dict[str, Answer]


class Loader:
    """Asks for, and pulls, the buckets that are loading."""

    def __init__(self, ctx: Context, queries: Queries, transfers: Transfers, bootstrap: Bootstrap) -> None:
        self.ctx, self.queries, self.transfers, self.bootstrap = ctx, queries, transfers, bootstrap
        self.copied: set[str] = set()  # buckets that have been pulled, and whose pattern is not complete yet
        self.pending: list[str] = []  # known buckets that have not been pulled
        self.waits_for: list[str] = []  # the members whose answer or data is needed

    def reset(self) -> None:
        """Discard the progress, because nothing is loading or a bootstrap begins."""
        self.copied, self.pending, self.waits_for = set(), [], []

    def step(self, holding: Holding) -> list[str]:
        """Send the queries and pulls that are due. Return the patterns that have become ready."""
        ctx, replica = self.ctx, self.ctx.replica
        patterns = [pattern for pattern in holding.wanted if not subsumes(holding.ready, pattern)]
        if not patterns:
            self.reset()
            return []
        answers, members = self.queries.answers(), replica.placement().others(ctx.store.node)
        local = {name for name in ctx.store.buckets.names() if replica.access(name) == LOADING}
        self.copied = {name for name in self.copied if replica.access(name) == LOADING}
        sources = self._sources(answers)
        self.pending = by_priority(ctx.settings.bucket_priorities, sources)
        self._pull(sources)
        self._ask(patterns, members, answers, sources)
        unfinished = {*sources, *(name for name in self.transfers.asked if replica.access(name) == LOADING)}
        if len(holding.ready) < PATTERNS_MAX:  # parts of a pattern need not wait for the rest
            parts = (part for one in answers.values() for part in intersection(patterns, one.holding.ready))
            patterns += [part for part in parts if not subsumes(holding.ready, part)]
        ready = [p for p in patterns if any(subsumes(one.holding.ready, p) for one in answers.values())]
        if len(answers) == len(members):
            # Others may have the only copy of a bucket that they are loading. They keep it, and answer again. This node
            # does the same, bucket by bucket if need be, so that two such members do not wait for each other.
            listed = {name for one in answers.values() for name in one.buckets if replica.access(name) == LOADING}
            elsewhere = listed - local - self.copied - unfinished
            ready += [p for p in patterns if not _any_matches(p, elsewhere)] + (sorted(local) if elsewhere else [])
        ready = [pattern for pattern in ready if not _any_matches(pattern, unfinished)]
        for bucket in sorted(name for name in local if matches(ready, name)):
            ctx.store.holdings.keep(bucket)
        return ready

    def _sources(self, answers: Answers) -> dict[str, list[str]]:
        """Return, for each bucket that is still to be copied, the holders that have answered with it."""
        sources: dict[str, list[str]] = {}
        for node, answer in sorted(answers.items()):
            for bucket in answer.buckets - self.copied:
                if matches(answer.holding.ready, bucket) and self.ctx.replica.access(bucket) == LOADING:
                    sources.setdefault(bucket, []).append(node)
        return sources

    def _ask(
        self, patterns: list[str], members: dict[str, Holding], answers: Answers, sources: dict[str, list[str]]
    ) -> None:
        """Query the holders of the patterns, or all members if nobody holds all of a pattern."""
        held = all(any(subsumes(one.ready, pattern) for one in members.values()) for pattern in patterns)
        needed = [node for node, one in members.items() if not held or overlaps(one.ready, patterns)]
        unanswered = [node for node in needed if node not in answers]
        self.waits_for = sorted({*unanswered, *(node for nodes in sources.values() for node in nodes)})
        self.queries.ask(unanswered)
        if not any(bucket in self.transfers.asked for bucket in sources):
            self.queries.seek(self.waits_for)

    def _pull(self, sources: dict[str, list[str]]) -> None:
        ctx, asked = self.ctx, self.transfers.asked
        free = PULLS_AT_ONCE - sum(bucket in sources for bucket in asked)
        for bucket in self.pending:
            if free <= 0:
                return
            linked = [peer for node in sources[bucket] if (peer := ctx.peers.get(node)) and peer.link is not None]
            for peer in ctx.sample(linked, 1) if bucket not in asked else ():
                self.bootstrap.discard_if_damaged(bucket)
                free -= self.transfers.pull(bucket, peer)

    def on_pull_applied(self, asked: RequestedPull, part: Part) -> None:
        """Handle the completed pull of a bucket that is loading."""
        self.bootstrap.finish_copy(asked, part)
        self.copied.add(part.bucket)

    def on_pull_failed(self, asked: RequestedPull, code: str) -> None:
        """Handle a failed pull. Of two copies that cannot be merged, the one that is ready replaces the other."""
        if code in (verdicts.BELOW_FLOOR, verdicts.OLD_NEWS):
            self.bootstrap.discard_bucket(asked.pull.bucket)


def _any_matches(pattern: str, buckets: Iterable[str]) -> bool:
    return any(matches((pattern,), bucket) for bucket in buckets)
