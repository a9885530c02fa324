"""The in-memory index of a bucket's expiry deadlines, and a view of the bucket that hides expired rows."""

from __future__ import annotations

import heapq
from typing import Any, Protocol

from crdtsync.datatypes.expiry import HEAD, Deadline, Get, deadline_of, is_void, scopes_around
from crdtsync.kernels import CELL, LATEST, PRESENCE, cell_reset, latest_set, presence_remove, row_kind, values_set
from crdtsync.rows.packed import Row

PLACEHOLDER_DOT = 2**32 - 1, 1  # placeholder dot for tombstones that are returned to readers but never stored
NEVER = 2**63


class Deadlines:
    """An index of the deadline rows, guarded by the store's lock. A *scope* is the key or field that expires."""

    def __init__(self, get: Get) -> None:
        """`get` looks up a row of the bucket."""
        self.by_name: dict[str, dict[bytes, Deadline]] = {}  # key -> {scope: deadline}
        self.used = False  # whether there has been a deadline since the store was opened
        self._get = get
        self._count = 0
        # Heaps of (time, scope) that may hold outdated entries: all deadlines, and those `take` has not returned.
        self._all: list[tuple[int, bytes]] = []
        self._untaken: list[tuple[int, bytes]] = []

    def note(self, rowkey: bytes, image: bytes | None) -> None:
        """Update the index after a deadline row has changed."""
        scope, deadline = rowkey[len(HEAD) :], deadline_of(image)
        name = _name(scope)
        scopes = self.by_name.setdefault(name, {})
        self._count -= scopes.pop(scope, None) is not None
        if deadline is not None:
            scopes[scope] = deadline
            self._count, self.used = self._count + 1, True
            entry = deadline.at, scope
            heapq.heappush(self._all, entry)
            heapq.heappush(self._untaken, entry)
        elif not scopes:
            del self.by_name[name]
        if max(len(self._all), len(self._untaken)) > 2 * self._count + 1000:  # renewals leave outdated entries behind
            self._all = sorted((it.at, scope) for held in self.by_name.values() for scope, it in held.items())
            self._untaken = list(self._all)

    def __len__(self) -> int:
        return self._count

    def of(self, scope: bytes) -> Deadline | None:
        """Return the deadline of a key or field, even if it is void."""
        return self.by_name.get(_name(scope), {}).get(scope)

    def first_of(self, scopes: list[bytes]) -> int:
        """Return the earliest deadline in force among `scopes`, or NEVER."""
        found = ((scope, self.of(scope)) for scope in scopes)
        return min((it.at for scope, it in found if it and not is_void(it, self._get, scope)), default=NEVER)

    def around(self, rowkey: bytes) -> int:
        """Return the earliest deadline in force on the key and the fields that contain a row, or NEVER."""
        return self.first_of(scopes_around(rowkey)) if _name(rowkey) in self.by_name else NEVER

    def earliest(self) -> int:
        """Return the earliest deadline in the bucket, or NEVER."""
        return self._top(self._all)

    def earliest_untaken(self) -> int:
        """Return the earliest deadline that `take` has not returned, or NEVER."""
        return self._top(self._untaken)

    def due(self, until: int, most: int) -> list[bytes]:
        """Return up to `most` scopes whose deadline is no later than `until`, earliest first."""
        found = self._pop(self._all, until, most)
        for scope, at in found.items():  # they stay hidden until their rows are removed
            heapq.heappush(self._all, (at, scope))
        return list(found)

    def take(self, until: int, most: int) -> list[bytes]:
        """Like `due`, but skip the deadlines that earlier calls have returned."""
        return list(self._pop(self._untaken, until, most))

    def _pop(self, heap: list[tuple[int, bytes]], until: int, most: int) -> dict[bytes, int]:
        found: dict[bytes, int] = {}
        while len(found) < most and self._top(heap) <= until:
            at, scope = heapq.heappop(heap)
            found[scope] = at
        return found

    def _top(self, heap: list[tuple[int, bytes]]) -> int:
        while heap and ((deadline := self.of(heap[0][1])) is None or deadline.at != heap[0][0]):
            heapq.heappop(heap)
        return heap[0][0] if heap else NEVER


class RowSource(Protocol):
    """The part of `Bucket` that `Unexpired` wraps."""

    deadlines: Deadlines

    def get(self, rowkey: bytes) -> bytes | None: ...

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = 1000) -> list[Row]: ...

    def scan_page(self, prefix: bytes, start: bytes, limit: int) -> tuple[list[Row], bytes | None]: ...

    def summarized(self, prefix: bytes, limit: int | None = None) -> list[Row]: ...


class Unexpired:
    """A bucket as readers see it at one moment: expired rows that have not been removed yet appear as tombstones."""

    def __init__(self, bucket: RowSource, now_us: int) -> None:
        self._bucket, self._now = bucket, now_us

    def get(self, rowkey: bytes) -> bytes | None:
        """See `Bucket.get`."""
        image = self._bucket.get(rowkey)
        return None if image is None else self.hide([(rowkey, image)])[0][1]

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = 1000) -> list[Row]:
        """See `Bucket.scan`."""
        return self.hide(self._bucket.scan(prefix, after, limit))

    def scan_page(self, prefix: bytes, start: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        """See `Bucket.scan_page`."""
        rows, next_start = self._bucket.scan_page(prefix, start, limit)
        return self.hide(rows), next_start

    def summarized(self, prefix: bytes, limit: int | None = None) -> list[Row]:
        """See `Bucket.summarized`."""
        return self.hide(self._bucket.summarized(prefix, limit))

    def hide(self, rows: list[Row]) -> list[Row]:
        """Return the rows with the expired ones replaced by tombstones."""
        around, now = self._bucket.deadlines.around, self._now
        return [(rowkey, _tombstone(image) if around(rowkey) <= now else image) for rowkey, image in rows]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._bucket, name)


def _name(rowkey: bytes) -> str:
    return rowkey[: rowkey.index(0)].decode()


def _tombstone(image: bytes) -> bytes:
    kind = row_kind(image)
    if kind == LATEST:
        return latest_set(None, *PLACEHOLDER_DOT, 1, None)
    if kind == CELL:
        return cell_reset(image, *PLACEHOLDER_DOT)
    return presence_remove(image, *PLACEHOLDER_DOT) if kind == PRESENCE else values_set(None, *PLACEHOLDER_DOT, None)
