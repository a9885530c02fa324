"""The exchange of bucket states in an edge session.

Every report repeats what the peer has not acknowledged. Any report without `more` therefore completes the receiver's
picture of its author at that moment, whatever was lost before, and an idle session sends no version vectors at all.
"""

from __future__ import annotations

from collections import deque
from typing import Any

from crdtsync.errors import BadRecord
from crdtsync.replication.context import Context
from crdtsync.replication.messages import EdgeBucket, EdgeReport

ENTRY_BYTES = 20  # maximum encoded size of an actor and its seq
UNANSWERED_MAX = 4  # reports that may wait for an answer before the session stops pushing


class Reports:
    """The bucket states that one end of a session has sent and received."""

    def __init__(self, ctx: Context, session: int, entries_max: int) -> None:
        """`entries_max` is the number of buckets that the peer accepts in one report."""
        self.ctx, self.session, self._entries_max = ctx, session, entries_max
        self.theirs: dict[str, EdgeBucket] = {}
        self.complete = False  # whether `theirs` has listed all buckets yet
        self.seq = 0  # of the latest report sent
        self.heard = 0  # seq of the latest report received
        self.answered = 0  # `theirs` reflects everything that was sent up to the report with this seq
        self.wanted = False  # a report should be sent
        self.is_urgent = False  # even if the session is congested, because the peer is waiting for it
        self.rescue_files = 0  # of this end, if it is a device
        self._asks = False
        self._mine: dict[str, EdgeBucket] = {}
        self._unacknowledged: dict[str, int] = {}  # bucket -> seq since which every report has had it; 0 if none
        self._terms: dict[str, tuple[Any, int]] = {}  # other fields of a report -> value, and a seq as above
        self._unanswered: deque[int] = deque(maxlen=UNANSWERED_MAX)

    @property
    def congested(self) -> bool:
        """Whether the link or the peer is too slow for more pushes."""
        return len(self._unanswered) == UNANSWERED_MAX

    @property
    def settled(self) -> bool:
        """Whether every report that asked for an answer has had one."""
        return not self._unanswered

    def of(self, bucket: str) -> EdgeBucket:
        """Return the peer's state of a bucket."""
        return self.theirs.get(bucket) or EdgeBucket(bucket)

    def update(self, entry: EdgeBucket) -> None:
        """Set the local state of a bucket."""
        if self._mine.get(entry.bucket) != entry:
            self._mine[entry.bucket] = entry
            self._unacknowledged.pop(entry.bucket, None)  # to the back, so that busy buckets cannot crowd out others
            self._unacknowledged[entry.bucket] = 0
            self.wanted = True

    def tell(self, **fields: Any) -> None:
        """Add fields to the reports until they are acknowledged."""
        self._terms |= {name: (value, self.seq + 1) for name, value in fields.items()}
        self.wanted = True

    def ask(self, urgent: bool = True) -> int:
        """Make the next report ask for an answer, and return its seq."""
        self.wanted = self._asks = True
        self.is_urgent |= urgent
        return self.seq + 1

    def take(self, wall_ms: int) -> EdgeReport:
        """Return the next report."""
        self.seq += 1
        entries: list[EdgeBucket] = []
        room = self.ctx.settings.message_bytes_max // 2 // ENTRY_BYTES
        for bucket, since in self._unacknowledged.items():
            entry = self._mine[bucket]
            room -= len(entry.clock) + len(entry.synced) + len(entry.floor) + len(entry.problem) // ENTRY_BYTES + 4
            fits = (room >= 0 and len(entries) < self._entries_max) or not entries
            self._unacknowledged[bucket] = (since or self.seq) if fits else 0
            entries += [entry] if fits else []
        asks = self._asks or bool(entries or self._terms)
        self.wanted = self.is_urgent = self._asks = False
        if asks:
            self._unanswered.append(self.seq)
        return EdgeReport(
            session=self.session, seq=self.seq, answers=self.heard, asks=asks, actor=self.ctx.store.identity.actor(),
            more=len(entries) < len(self._unacknowledged), buckets=tuple(entries), wall_ms=wall_ms,
            rescue_files=self.rescue_files, **{name: value for name, (value, _) in self._terms.items()},
        )  # fmt: skip

    def is_new(self, report: EdgeReport) -> bool:
        """Return whether a report belongs to this session and is later than all that have arrived."""
        return report.session == self.session and report.seq > self.heard

    def receive(self, report: EdgeReport, entries: list[EdgeBucket]) -> list[str]:
        """Take a new report, of whose buckets only `entries` count. Return those that have changed."""
        if report.answers > self.seq:
            raise BadRecord(f"A report acknowledges report {report.answers}, which has not been sent.")
        changed = {entry.bucket: entry for entry in entries if self.theirs.get(entry.bucket) != entry}
        if (
            len(self.theirs) + sum(bucket not in self.theirs for bucket in changed)
            > 2 * self.ctx.settings.bucket_names_max
        ):
            raise BadRecord(f"Reports list more than {self.ctx.settings.bucket_names_max} buckets; see buckets_max.")
        self.theirs |= changed
        self.heard, answers = report.seq, report.answers
        if not report.more:
            self.complete, self.answered = True, max(self.answered, answers)
        self._unacknowledged = {b: since for b, since in self._unacknowledged.items() if not 0 < since <= answers}
        self._terms = {name: term for name, term in self._terms.items() if term[1] > answers}
        while self._unanswered and self._unanswered[0] <= answers:
            self._unanswered.popleft()
        self.wanted |= report.asks or not all(self._unacknowledged.values())
        self.is_urgent |= report.asks
        return list(changed)
