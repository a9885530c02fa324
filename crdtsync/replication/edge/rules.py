"""What differs between the two ends of an edge session, and the parts that the halves of one end share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from crdtsync.errors import CrdtsyncError
from crdtsync.membership.placement import priority
from crdtsync.replication.context import Context
from crdtsync.replication.edge.reads import Reads
from crdtsync.replication.edge.reports import Reports
from crdtsync.replication.messages import Clock, EdgeBucket, EdgeRequest, Hello, Part
from crdtsync.replication.peers import Link
from crdtsync.rows.packed import PackedRows


class Rules(Protocol):
    """The decisions of one end."""

    is_server: bool  # GC horizons travel only from a server to a device

    def shares(self, bucket: str) -> bool: ...  # whether the session is about this bucket at all
    def may_send(self, bucket: str) -> bool: ...
    def accepts(self, bucket: str) -> bool: ...
    def horizon(self, bucket: str, floor: Clock) -> Clock: ...  # the GC horizon as the peer is told it
    def is_lost(self, theirs: EdgeBucket) -> bool: ...  # see `EdgeBucket.lost`
    def spool_sender(self, bucket: str) -> str: ...  # under which name pages are staged; "" for a full copy
    def sending(self, bucket: str, chunks: Sequence[PackedRows], base: Clock, target: Clock) -> None: ...
    def admits(self, last: Part, staged: Sequence[Any]) -> bool: ...  # whether a delta may be applied now
    def outdates(self, last: Part, staged: Sequence[Any]) -> bool: ...  # whether a hand-back rules it out for good
    def applied(self, last: Part) -> None: ...


class Channel:
    """The link of a session, and its fixed terms."""

    def __init__(
        self, ctx: Context, link: Link, peer: Hello, request: EdgeRequest, reads: Reads, changed: Callable[[str], None]
    ) -> None:
        """`changed` is called with a bucket whose state must be reported again."""
        self.ctx, self.link, self.peer, self.request, self.reads = ctx, link, peer, request, reads
        self.changed = changed
        self.reports = Reports(ctx, request.session, ctx.settings.bucket_names_max)
        self.problems: dict[str, str] = {}  # bucket -> why its latest delta could not be read or applied
        self._priorities: dict[str, int] = {}

    def priority(self, bucket: str) -> int:
        """Return the priority of the most specific pattern that matches a bucket."""
        if bucket not in self._priorities:
            self._priorities[bucket] = priority(self.request.priorities, bucket)
        return self._priorities[bucket]

    def failed(self, bucket: str, error: CrdtsyncError) -> None:
        """Count a local fault, and report it to the peer. It is logged only once, since the attempt is repeated."""
        if bucket in self.problems:
            self.ctx.counters[error.counter] += 1
        else:
            self.ctx.count(error)
            self.problems[bucket] = error.message
            self.changed(bucket)
