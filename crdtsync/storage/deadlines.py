"""A bucket's deadlines in memory, and a view of its rows without those that have expired."""

from __future__ import annotations

import heapq
from typing import Any, Protocol

from crdtsync.datatypes.expiry import HEAD, Deadline, Get, deadline_of, is_void, scopes_around
from crdtsync.kernels import CELL, LATEST, PRESENCE, cell_reset, latest_set, presence_remove, row_kind, values_set
from crdtsync.rows.packed import Row

NOBODY = 2**32 - 1, 1  # the event of a tombstone that is only shown, never stored
NEVER = 2**63


class Deadlines:
    """An index of the deadline rows.  The store's lock guards it."""

    def __init__(self, get: Get) -> None:
        """`get` finds a row of the bucket."""
        self.by_name: dict[str, dict[bytes, Deadline]] = {}  # key -> {scope: deadline}
        self.used = False  # whether there has been a deadline since the store was opened
        self._get = get
        self._count = 0
        # Heaps of (time, scope), outdated entries included: of all deadlines, and of those not yet taken.
        self._all: list[tuple[int, bytes]] = []
        self._untaken: list[tuple[int, bytes]] = []

    def note(self, rowkey: bytes, image: bytes | None) -> None:
        """A deadline row has this image now."""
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
        """The deadline of one key or field, void or not."""
        return self.by_name.get(_name(scope), {}).get(scope)

    def first_of(self, scopes: list[bytes]) -> int:
        """The earliest deadline that applies to one of these keys and fields; NEVER if there is none."""
        found = ((scope, self.of(scope)) for scope in scopes)
        return min((it.at for scope, it in found if it and not is_void(it, self._get, scope)), default=NEVER)

    def around(self, rowkey: bytes) -> int:
        """The same of the key and fields that a row lies in."""
        return self.first_of(scopes_around(rowkey)) if _name(rowkey) in self.by_name else NEVER

    def earliest(self) -> int:
        """The earliest deadline of all; NEVER if there is none."""
        return self._top(self._all)

    def earliest_untaken(self) -> int:
        """The same of those that `take` has not returned."""
        return self._top(self._untaken)

    def due(self, until: int, most: int) -> list[bytes]:
        """Up to `most` scopes whose deadline is no later than `until`, the earliest first."""
        found = self._pop(self._all, until, most)
        for scope, at in found.items():  # they stay hidden until their rows are removed
            heapq.heappush(self._all, (at, scope))
        return list(found)

    def take(self, until: int, most: int) -> list[bytes]:
        """As `due`, but it goes on behind the deadlines that it has returned before."""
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

    def stretch(self, prefix: bytes, start: bytes, limit: int) -> tuple[list[Row], bytes | None]: ...

    def summarized(self, prefix: bytes, limit: int | None = None) -> list[Row]: ...


class Unexpired:
    """A bucket as readers see it at one moment: expired rows that have not been removed yet appear as tombstones."""

    def __init__(self, bucket: RowSource, now_us: int) -> None:
        self._bucket, self._now = bucket, now_us

    def get(self, rowkey: bytes) -> bytes | None:
        """As Bucket.get."""
        image = self._bucket.get(rowkey)
        return None if image is None else self.hide([(rowkey, image)])[0][1]

    def scan(self, prefix: bytes, after: bytes = b"", limit: int = 1000) -> list[Row]:
        """As Bucket.scan."""
        return self.hide(self._bucket.scan(prefix, after, limit))

    def stretch(self, prefix: bytes, start: bytes, limit: int) -> tuple[list[Row], bytes | None]:
        """As Bucket.stretch."""
        rows, going_on = self._bucket.stretch(prefix, start, limit)
        return self.hide(rows), going_on

    def summarized(self, prefix: bytes, limit: int | None = None) -> list[Row]:
        """As Bucket.summarized."""
        return self.hide(self._bucket.summarized(prefix, limit))

    def hide(self, rows: list[Row]) -> list[Row]:
        """The rows, with tombstones in the place of the expired ones."""
        around, now = self._bucket.deadlines.around, self._now
        return [(rowkey, _tombstone(image) if around(rowkey) <= now else image) for rowkey, image in rows]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._bucket, name)


def _name(rowkey: bytes) -> str:
    return rowkey[: rowkey.index(0)].decode()


def _tombstone(image: bytes) -> bytes:
    kind = row_kind(image)
    if kind == LATEST:
        return latest_set(None, *NOBODY, 1, None)
    if kind == CELL:
        return cell_reset(image, *NOBODY)
    return presence_remove(image, *NOBODY) if kind == PRESENCE else values_set(None, *NOBODY, None)
