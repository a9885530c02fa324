"""Keeps rows away from nodes that lack the features to read them (see datatypes/features.py).

The store refuses such writes while a member lacks the feature.  That leaves three cases, which are handled here:

- A node asks to join a cluster that holds such rows.  The sponsor searches its rows before it counts the joiner.
- A node that would bring such rows along is about to join a cluster.  It searches its rows before it asks.
- The rows exist all the same: a member was downgraded, or the writer had not yet heard of a joiner.  Every part sent to
  a peer with fewer features is checked.  A joiner is refused.  A member keeps its link, so that its own writes still
  spread, and receives nothing more of that bucket until it is upgraded.

Where all nodes have the same features, no row is ever looked at.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtsync.datatypes.features import Gaps, Need, first_packed_need
from crdtsync.errors import UnsupportedByMember
from crdtsync.membership.records import JOINING, MemberRecord, missing_features
from crdtsync.replication import peers as states
from crdtsync.replication.context import NEVER, Core
from crdtsync.replication.links.handshake import Sessions
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.store_protocol import ReplicaStore
from crdtsync.rows.packed import PackedRows

CODE = "features"  # of the Refuse and the Abort
STEP_BYTES = 32 * 1024  # of rows searched in one step, so that pushes leave in between
BUCKET_BYTES = 1024  # what a bucket counts for in a step, at least
STEP_PAUSE = 0.0002  # s between two steps, in which other threads run
SEARCHES_MAX = 4  # running or remembered: one for each version that tries to join
REUSE = 10  # a result is reused for this many times as long as its search took, since a refused node keeps trying,
REUSE_MIN = 0.25  # and at least for this many s, in which the waiting joiner looks again
ANSWER_WITHIN = 1.5  # s after which a joiner may have asked another member; it will repeat its request
WITHHOLD = 30.0  # s before a bucket is offered again to a member that could not read it


class Search:
    """A search of all buckets, in steps, for a row that needs one of some features."""

    def __init__(self, store: ReplicaStore, features: frozenset[str], now: float) -> None:
        self._store, self._features, self._began = store, features, now
        self._buckets, self._after = store.buckets(), b""
        self.need: Need | None = None
        self.expires = NEVER

    @property
    def done(self) -> bool:
        """Whether `need` is the result."""
        return self.expires != NEVER

    def step(self, now: float) -> None:
        """Search some more rows.  Raises RowDamaged."""
        left = STEP_BYTES
        while self._buckets and self.need is None and left > 0:
            rows, self._after = self._store.scan(self._buckets[-1], self._after, left)
            self.need = first_packed_need(rows, self._features)
            if self._after:
                break
            self._buckets.pop()
            left -= max(rows.size(), BUCKET_BYTES)
        if self.need is not None or not self._buckets:
            self.expires = now + max(REUSE * (now - self._began), REUSE_MIN)


class Compatibility:
    """Decides who may join whom, and what may be sent to a peer with fewer features."""

    def __init__(self, core: Core, sessions: Sessions, expire: Callable[[MemberRecord], None]) -> None:
        """`expire` stops counting a joiner."""
        self.core, self.sessions, self._expire = core, sessions, expire
        self.searches: dict[frozenset[str], Search] = {}
        self.steps = 0  # of all searches: progress, for a caller that waits to join
        self._waiting: dict[Link, tuple[float, Callable[[], None]]] = {}  # join requests: deadline, how to resume
        self._step_at = core.now

    def admits(self, link: Link, peer: Peer, resume: Callable[[], None]) -> bool:
        """Whether a joiner can read all that is here; if not, it is refused.

        False as well while that is not known yet.  `resume` is then called if the search ends soon enough.
        """
        if not peer.lacks:
            return True
        search = self._search(peer.lacks)
        if search is None:
            self._waiting[link] = self.core.now + ANSWER_WITHIN, resume
        elif search.need is not None:
            self._refuse_joiner(link, peer, search.need)
        return search is not None and search.need is None

    def may_bring_rows(self, link: Link, sponsor: Peer) -> bool:
        """Whether all members that `sponsor` lists can read this node's rows; if not, the link is refused.

        False as well while that is not known yet.
        """
        store = self.core.store
        listed = sponsor.last_announce.members if sponsor.last_announce is not None else ()
        # The sponsor comes first: if it is an older version, it lists no features for the others either.
        gaps = Gaps({sponsor.node: sponsor.lacks} | missing_features(listed, store.features, store.node))
        if not gaps.features:
            return True
        search = self._search(gaps.features)
        if search is not None and search.need is not None:
            text = f"the member {gaps.explain(search.need)}, which {store.node!r} would bring into the cluster"
            self.sessions.refuse(link, CODE, text, "Upgrade crdtsync on that member, or join with an empty store.")
        return search is not None and search.need is None

    def withholds(self, link: Link, peer: Peer, bucket: str, rows: PackedRows) -> bool:
        """Whether these rows of a bucket must not be sent to a peer.  May end the link."""
        core = self.core
        if link.withheld.get(bucket, core.now) > core.now:
            return True
        need = first_packed_need(rows, peer.lacks)
        if need is None:
            return False
        if peer.state != states.MEMBER and not core.is_member(peer.node):
            self.searches.pop(peer.lacks, None)  # it missed this row
            self._refuse_joiner(link, peer, need)
        else:
            link.withheld[bucket] = core.now + WITHHOLD
            text = f"The member {peer.node!r} cannot read {need.describe()}, so bucket {bucket!r} is not sent to it."
            core.count(UnsupportedByMember(text, changed="", hint="Upgrade crdtsync on that member, or evict it."))
        return True

    def _refuse_joiner(self, link: Link, peer: Peer, need: Need) -> None:
        # The advice is in the text: the first release shows no hint in its JoinError.
        text = f"the cluster holds {need.describe()}, which {peer.node!r} cannot read: upgrade crdtsync on it"
        self.sessions.refuse(link, CODE, text)
        record = self.core.record(peer.node)
        if record is not None and record.state == JOINING:  # while it is counted, it blocks writes and collection
            self._expire(record)

    def _search(self, features: frozenset[str]) -> Search | None:
        """The finished search for these features; None while it runs or waits for room."""
        self.searches = {key: search for key, search in self.searches.items() if search.expires > self.core.now}
        if features not in self.searches and len(self.searches) < SEARCHES_MAX:
            self.searches[features] = Search(self.core.store, features, self.core.now)
            self._step(features)
        search = self.searches.get(features)
        return search if search is not None and search.done else None

    def _step(self, features: frozenset[str]) -> None:
        search = self.searches.pop(features)  # one that fails is dropped; the next request starts it again
        search.step(self.core.now)
        self.searches[features] = search
        self.steps += 1
        self._step_at = self.core.now + STEP_PAUSE

    def lost(self, link: Link) -> None:
        """A link is gone."""
        self._waiting.pop(link, None)

    def _running(self) -> frozenset[str] | None:
        return next((features for features, search in self.searches.items() if not search.done), None)

    def due(self) -> float:
        return self._step_at if self.searches and self._running() is not None else NEVER

    def tick(self) -> None:
        features = self._running() if self.searches else None
        if features is None or self.core.now < self._step_at:
            return
        self._step(features)
        if self.searches[features].done:
            waiting, self._waiting = self._waiting, {}
            for link, (deadline, resume) in waiting.items():
                if self.core.now < deadline and link.state == states.READY:
                    resume()
