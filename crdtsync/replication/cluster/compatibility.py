"""Keeps rows away from nodes that lack the features to read them (see datatypes/features.py).

The store refuses such writes while a member lacks the feature. That leaves three cases, which are handled here:

- A node asks to join a cluster that holds such rows. The sponsor searches its rows before it records the joiner.
- A node that would bring such rows along is about to join a cluster. It searches its rows before it asks.
- The rows exist anyway, because a member was downgraded or the writer had not yet heard of a joiner. Every chunk sent
  to a peer with fewer features is checked. A joiner is refused. A member keeps its link, so that its own writes still
  spread, but receives no more of that bucket until it is upgraded.

If all nodes have the same features, no row is inspected.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.datatypes.features import FeatureGaps, FeatureNeed, first_packed_need
from crdtsync.errors import UnsupportedByMember
from crdtsync.membership.records import JOINING, MemberRecord, missing_features
from crdtsync.replication import peers as states
from crdtsync.replication.context import NEVER, Context
from crdtsync.replication.links.handshake import Handshake
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.store_protocol import ReplicaStore
from crdtsync.rows.packed import PackedRows

CODE = "features"  # the code in Refuse and Abort
STEP_BYTES = 32 * 1024  # rows searched per step, so that pushes can be sent between steps
BUCKET_BYTES = 1024  # minimum charge per bucket against STEP_BYTES
STEP_PAUSE = 0.0002  # seconds between steps, to let other threads run
SEARCHES_MAX = 4  # running or cached searches; each version that tries to join needs one
REUSE = 10  # a result is cached for this multiple of the search time, since a refused node keeps retrying
REUSE_MIN = 0.25  # minimum seconds in the cache, long enough for a waiting joiner to check again
ANSWER_WITHIN = 1.5  # seconds after which a joiner may have asked another member; it will repeat its request
WITHHOLD = 30.0  # seconds before a bucket is offered again to a member that could not read it


class Search:
    """An incremental search of all buckets for a row that needs one of the given features."""

    def __init__(self, store: ReplicaStore, features: frozenset[str], now: float) -> None:
        self._store, self._features, self._began = store, features, now
        self._buckets, self._after = store.buckets.names(), b""
        self.need: FeatureNeed | None = None
        self.expires = NEVER

    @property
    def done(self) -> bool:
        """Whether the search has finished, so that `need` is its result."""
        return self.expires != NEVER

    def step(self, now: float) -> None:
        """Search the next batch of rows. Raises RowDamaged."""
        left = STEP_BYTES
        while self._buckets and self.need is None and left > 0:
            rows, self._after = self._store.deltas.scan(self._buckets[-1], self._after, left)
            self.need = first_packed_need(rows, self._features)
            if self._after:
                break
            self._buckets.pop()
            left -= max(rows.size(), BUCKET_BYTES)
        if self.need is not None or not self._buckets:
            self.expires = now + max(REUSE * (now - self._began), REUSE_MIN)


class Compatibility:
    """Decides which joins are allowed, and what may be sent to a peer with fewer features."""

    def __init__(self, ctx: Context, handshake: Handshake, expire: Callable[[MemberRecord], None]) -> None:
        """`expire` marks a joiner as expired in the member list."""
        self.ctx, self.handshake, self._expire = ctx, handshake, expire
        self.searches: dict[frozenset[str], Search] = {}
        self.steps = 0  # total over all searches; shows progress to a caller that is waiting to join
        self._waiting: dict[Link, tuple[float, Callable[[], None]]] = {}  # join requests: deadline, continuation
        self._step_at = ctx.now

    def admits(self, link: Link, peer: Peer, resume: Callable[[], None]) -> bool:
        """Return whether a joiner can read all local rows, and refuse it if not.

        Also return False while the search is running. `resume` is then called if the search ends soon enough.
        """
        if not peer.lacks:
            return True
        search = self._search(peer.lacks)
        if search is None:
            self._waiting[link] = self.ctx.now + ANSWER_WITHIN, resume
        elif search.need is not None:
            self._refuse_joiner(link, peer, search.need)
        return search is not None and search.need is None

    def may_bring_rows(self, link: Link, sponsor: Peer) -> bool:
        """Return whether all members that `sponsor` lists can read this node's rows, and refuse the link if not.

        Also return False while the search is running.
        """
        store = self.ctx.store
        listed = sponsor.last_announce.members if sponsor.last_announce is not None else ()
        gaps = FeatureGaps(
            {sponsor.node: sponsor.lacks} | missing_features(listed, store.identity.features, store.node)
        )
        if not gaps.features:
            return True
        search = self._search(gaps.features)
        if search is not None and search.need is not None:
            text = f"the member {gaps.explain(search.need)}, which {store.node!r} would bring into the cluster"
            self.handshake.refuse(link, CODE, text, "Upgrade crdtsync on that member, or join with an empty store.")
        return search is not None and search.need is None

    def withholds(self, link: Link, peer: Peer, bucket: str, rows: PackedRows) -> bool:
        """Return whether these rows of a bucket must not be sent to a peer. May close the link."""
        ctx = self.ctx
        if link.withheld.get(bucket, ctx.now) > ctx.now:
            return True
        need = first_packed_need(rows, peer.lacks)
        if need is None:
            return False
        if peer.state != states.MEMBER and not ctx.is_member(peer.node):
            self.searches.pop(peer.lacks, None)  # the cached search missed this row
            self._refuse_joiner(link, peer, need)
        else:
            link.withheld[bucket] = ctx.now + WITHHOLD
            text = f"The member {peer.node!r} cannot read {need.describe()}, so bucket {bucket!r} is not sent to it."
            ctx.count(UnsupportedByMember(text, changed="", hint="Upgrade crdtsync on that member, or evict it."))
        return True

    def _refuse_joiner(self, link: Link, peer: Peer, need: FeatureNeed) -> None:
        text = f"the cluster holds {need.describe()}, which {peer.node!r} cannot read: upgrade crdtsync on it"
        self.handshake.refuse(link, CODE, text)
        record = self.ctx.record(peer.node)
        if record is not None and record.state == JOINING:  # a joiner blocks such writes, and GC, until it expires
            self._expire(record)

    def _search(self, features: frozenset[str]) -> Search | None:
        """Return the finished search for these features, or None while it is running or waiting for a slot."""
        self.searches = {key: search for key, search in self.searches.items() if search.expires > self.ctx.now}
        if features not in self.searches and len(self.searches) < SEARCHES_MAX:
            self.searches[features] = Search(self.ctx.store, features, self.ctx.now)
            self._step(features)
        search = self.searches.get(features)
        return search if search is not None and search.done else None

    def _step(self, features: frozenset[str]) -> None:
        search = self.searches.pop(features)  # a search that raises is dropped; the next request restarts it
        search.step(self.ctx.now)
        self.searches[features] = search
        self.steps += 1
        self._step_at = self.ctx.now + STEP_PAUSE

    def on_link_lost(self, link: Link) -> None:
        """Drop the join request of a closed link."""
        self._waiting.pop(link, None)

    def _running(self) -> frozenset[str] | None:
        return next((features for features, search in self.searches.items() if not search.done), None)

    def due(self) -> float:
        return self._step_at if self.searches and self._running() is not None else NEVER

    def tick(self) -> None:
        features = self._running() if self.searches else None
        if features is None or self.ctx.now < self._step_at:
            return
        self._step(features)
        if self.searches[features].done:
            waiting, self._waiting = self._waiting, {}
            for link, (deadline, resume) in waiting.items():
                if self.ctx.now < deadline and link.state == states.READY:
                    resume()
