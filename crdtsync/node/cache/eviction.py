"""Keeps a cache within its limits, by evicting the entries that have gone unused for longest.

The node adds up its own writes, and counts the entries again when that sum passes a limit, or when much has arrived
from other nodes. So the cost of counting is spread over many writes. Sessions neither count nor go, and numbers that
have been incremented go last.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from crdtsync.clocks.hybrid import written_ms
from crdtsync.datatypes import pncounter
from crdtsync.handles.cache_calls import SESSION_TEXT, Limits
from crdtsync.kernels import row_dead
from crdtsync.node.cache.entries import Entries, Entry, entries_in, remove
from crdtsync.node.cache.retiring import Steps
from crdtsync.storage.cache_keys import PREFIX

if TYPE_CHECKING:
    from crdtsync.storage.txn import Txn

SLACK = 32  # a cache may exceed a limit by one part in so many, so that it is not counted at every write
USES_SLACK = 10_000  # uses of entries that may have gone, beyond which it is counted, which drops those
Candidate = tuple[int, int, bytes, int]  # when it was last used, its timestamp, its scope and its size


class Count(NamedTuple):
    """The result of counting a cache."""

    entries: int
    bytes: int
    rows: int  # that were read for it, which is its cost
    foreign_events: int  # that had arrived from other nodes by then


class Eviction:
    """The size of one cache."""

    def __init__(self, entries: Entries) -> None:
        self._entries = entries
        self._limits: Limits | None = None  # those of the latest write
        self._used: dict[bytes, int] = {}  # by scope, when this node last used an entry, in microseconds since 1970
        self.count = self.bytes = 0  # as last counted, plus this node's writes since
        self._counted: Count | None = None
        self.evicted = 0

    def note_use(self, scope: bytes, now_us: int) -> None:
        if self._limits is not None and (scope in self._used or len(self._used) <= self._limits.entries):
            self._used[scope] = now_us

    def note_write(self, entry: Entry, old: Entry | None, limits: Limits, now_us: int) -> None:
        if not entry.kind:
            self._limits = limits
            self.count += old is None
            self.bytes += len(entry.payload) - (len(old.payload) if old else 0)
            self.note_use(entry.scope, now_us)

    def is_full(self) -> bool:
        """Return whether this node's writes may have taken the cache beyond a limit."""
        if (limits := self._limits) is None or self._counted is None:
            return limits is not None
        count, size, _, _ = self._counted
        has_too_many = self.count > limits.entries and self.count > count + limits.entries // SLACK
        return has_too_many or (self.bytes > limits.bytes and self.bytes > size + limits.bytes // SLACK)

    def is_due(self) -> bool:
        """Return whether the entries should be counted."""
        if self.is_full() or self._counted is None:
            return self.is_full()
        _, _, rows, events = self._counted
        return self._foreign_events() - events > rows // 4 or len(self._used) > 2 * self._counted.entries + USES_SLACK

    def _foreign_events(self) -> int:
        core = self._entries.local.store.core
        rows = core.named.get(self._entries.bucket)
        return 0 if rows is None else sum(seq for actor, seq in rows.clock.items() if actor != core.writer.own)

    def cull(self) -> Steps:
        """Count the entries, and evict some if they are too many. A small cache takes one step."""
        entries, events = self._entries, self._foreign_events()
        self._counted, self.count, self.bytes = None, 0, 0
        found, counters, row_count = list[Candidate](), set[bytes](), 0
        start: bytes | None = b""
        while start is not None:
            if start:
                yield 0
            rows, start = entries.page(PREFIX, start)
            now_us, row_count = entries.clock.now_us(), row_count + len(rows)
            may_have_expired = entries.may_have_expired(now_us)
            for each in entries_in(rows):
                if each.kind:
                    start = start and max(start, _after_sessions(each.scope))
                elif not (may_have_expired and entries.has_expired(each, now_us)):
                    used = max(self._used.get(each.scope, 0), 1000 * written_ms(each.stamp))
                    found.append((used, each.stamp, each.scope, len(each.payload)))
            cells = (rowkey.partition(b"\0" + pncounter.CODE) for rowkey, image in rows if not row_dead(image))
            counters.update(name + b"\0" for name, is_cell, _ in cells if is_cell)
        victims = self._take_victims(found, counters)
        self._used = {scope: self._used[scope] for _, _, scope, _ in found if scope in self._used}
        for number, batch in enumerate(entries.batches(victims)):
            if number:
                yield 0
            entries.change_each(batch, self._evict)
        count, size = len(found), sum(size for *_, size in found)
        self._counted = Count(count, size, row_count, events)
        self.count, self.bytes = self.count + count, self.bytes + size

    def _take_victims(self, found: list[Candidate], counters: set[bytes]) -> list[Candidate]:
        """Move the entries to evict out of `found`. The last one stays, even if it is too large by itself."""
        limits, size, victims = self._limits, sum(size for *_, size in found), list[Candidate]()
        assert limits is not None
        if len(found) <= limits.entries and size <= limits.bytes:
            return victims
        share = limits.cull_frequency or 1
        # As in Django's own backends, which evict before they write the entry that is one too many.
        count_max = min(limits.entries - limits.entries // share + 1, limits.entries)
        bytes_max = limits.bytes - limits.bytes // share
        found.sort(key=lambda each: (each[2] in counters, each[0]), reverse=True)
        while len(found) > 1 and (len(found) > count_max or size > bytes_max):
            victims.append(found.pop())
            size -= victims[-1][3]
        return victims

    def _evict(self, txn: Txn, victim: Candidate) -> None:
        _, stamp, scope, _ = victim
        if (entry := self._entries.find(scope)) and entry.stamp == stamp:  # else it has been written again meanwhile
            remove(txn, scope)
            self.evicted += 1


def _after_sessions(scope: bytes) -> bytes:
    """Return the row key after a session and all its like, which can far outnumber the entries that count."""
    head, text, _ = scope.partition(SESSION_TEXT)
    return head + text + b"\xff"
