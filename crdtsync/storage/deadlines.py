"""The in-memory index of a bucket's expiry deadlines, and a view of the bucket that hides expired rows."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Protocol
from weakref import WeakSet

from crdtsync.clocks.vector import Clock
from crdtsync.datatypes.expiry import NEVER, RESERVED, Deadline, Get, decode_deadline, is_void, scopes_around
from crdtsync.datatypes.notices import NOTICES, read_notice
from crdtsync.kernels import (
    CELL,
    LATEST,
    PRESENCE,
    cell_reset,
    deadlines_note,
    deadlines_pass,
    latest_set,
    presence_remove,
    row_dead,
    row_kind,
    values_set,
)
from crdtsync.rows.packed import Row

PLACEHOLDER_DOT = 2**32 - 1, 1  # placeholder dot for tombstones that are returned to readers but never stored
NO_NOTICE = b""
Images = Sequence[bytes | None]


@dataclass(eq=False)
class Notice:
    """A live notice, and the deadlines that it covered when it arrived here."""

    rowkey: bytes
    at: int
    scopes: dict[bytes, Deadline] = field(default_factory=dict)
    is_begun: bool = False  # this node has begun to remove its keys


@dataclass(eq=False)
class Observer:
    """Collects the scopes under a prefix that reads have begun or ceased to hide."""

    prefix: bytes
    scopes: set[bytes] = field(default_factory=set)


class Deadlines:
    """An index of the deadline rows, guarded by the store's lock. A *scope* is the key or field that expires.

    A deadline is in `upcoming` until `advance` finds that it has passed. From then on it is in `unlisted` or `listed`,
    where it costs no time. A notice from a node with a faster clock lists it earlier.
    """

    decode = decode_deadline

    def __init__(self, get: Get) -> None:
        """`get` looks up a row of the bucket."""
        self.by_name: dict[str, Mapping[bytes, Deadline]] = {}  # key -> {scope: deadline}
        self.count = 0
        self.used = False  # whether there has been a deadline since the store was opened
        self.upcoming: list[int] = []  # a heap of the keys of `by_due`
        self.by_due: dict[int, list[bytes]] = {}  # scopes by due time, with outdated entries
        self.scheduled = 0  # the number of those entries
        self.unlisted: dict[bytes, Deadline] = {}
        self.listed: dict[bytes, Notice] = {}
        self.notices: dict[bytes, Notice] = {}  # by row key
        # By notice, the hidden scopes that may be visible again, with the version vector from before that, if known.
        self.changed: dict[bytes, dict[bytes, Clock | None]] = {}
        self.is_swept = False  # whether a sweeper takes those; an edge node has none, and must forget them itself
        self.demanded: set[bytes] = set()  # large expired scopes that a write is waiting for
        self.observers: WeakSet[Observer] = WeakSet()
        # From `deadlines_note`: a scope, its old deadline and notice, and whether it was renewed while unlisted.
        self.replaced: list[tuple[bytes, Deadline, Notice | None, bool]] = []
        self._unread: dict[bytes, bytes] = {}  # notices; a snapshot may bring their deadlines after them
        self._advanced_to = 0
        self._get = get

    # -- changes

    def note(
        self, keys: list[bytes], images: Images, positions: list[int], clock: Clock, are_collected: bool = False
    ) -> list[int]:
        """Take the deadlines and notices among the changed rows at these positions, and return the other positions.

        `clock` is the bucket's version vector before the change. `are_collected` says that it only deletes tombstones.
        """
        others, rows = [], images if type(images) is list else list(images)
        for at in deadlines_note(self, keys, rows, positions, are_collected):
            if keys[at].startswith(NOTICES):
                self._note_notice(keys[at], images[at])
            elif not keys[at].startswith(RESERVED):
                others.append(at)
        if len(others) < len(positions):
            self.used = True
            if self.replaced:
                self._note_replaced(dict(clock))
        return others

    def _note_notice(self, rowkey: bytes, image: bytes | None) -> None:
        self._unread.pop(rowkey, None)
        if not self.is_swept:  # the node that ends a notice may have seen the changes in another order
            self.changed.pop(rowkey, None)
        if (ended := self.notices.pop(rowkey, None)) is not None:
            for scope in filter(self.listed.__contains__, ended.scopes):
                if self.listed[scope] is ended:
                    del self.listed[scope]
                    self.schedule(ended.scopes[scope].due, scope)
                    self.changed.setdefault(NO_NOTICE, {})[scope] = None
        if image is not None and not row_dead(image):
            self._unread[rowkey] = image

    def _note_replaced(self, clock: Clock) -> None:
        replaced, self.replaced = self.replaced, []
        for scope, old, notice, is_renewed in replaced:
            if (is_renewed or (notice is not None and notice.rowkey in self.notices)) and old.at != NEVER:
                self.changed.setdefault(NO_NOTICE if notice is None else notice.rowkey, {})[scope] = clock
        if self.demanded or NO_NOTICE in self.changed:
            for scope, *_ in replaced:
                self.demanded.discard(scope)
                if not self.is_swept and self.of(scope) is None:
                    self.changed.get(NO_NOTICE, {}).pop(scope, None)
        if self.observers:
            self._tell([scope for scope, *_ in replaced])
        if self.scheduled > 2 * self.count + 1000:  # renewals leave outdated entries behind
            by_due, self.by_due, self.upcoming, self.scheduled = self.by_due, {}, [], 0
            for due, scopes in by_due.items():
                for scope in dict.fromkeys(scopes):
                    if (deadline := self.of(scope)) is not None and deadline.due == due:
                        self.schedule(due, scope)

    def schedule(self, due: int, scope: bytes) -> None:
        """Make `advance` look at a scope from a time on."""
        if due not in self.by_due:
            heapq.heappush(self.upcoming, due)
        self.by_due.setdefault(due, []).append(scope)
        self.scheduled += 1

    def advance(self, now: int, most: int) -> None:
        """Read new notices, and move up to `most` deadlines that have passed out of `upcoming`."""
        self._read_notices()
        if now < self._advanced_to:  # the clock has been set back
            early = [(it.due, scope) for scope in self.passed() if (it := self.of(scope)) and it.due > now]
            for due, scope in early:
                self.unlisted.pop(scope, None)
                self.schedule(due, scope)
            self._tell([scope for _, scope in early])
        self._advanced_to = now
        if self.next_due() <= now:
            self._tell(deadlines_pass(self, now, most))

    def _tell(self, scopes: list[bytes]) -> None:
        for observer in self.observers:
            observer.scopes.update(scope for scope in scopes if scope.startswith(observer.prefix))

    def _read_notices(self) -> None:
        for rowkey, image in self._unread.items():
            at, entries = read_notice(image)
            notice = self.notices[rowkey] = Notice(rowkey, at)
            for entry in entries:
                is_outdated = True
                for scope, deadline in self._within(entry):
                    if deadline.at <= at or deadline.at == NEVER:
                        notice.scopes[scope] = deadline
                        self.listed.setdefault(scope, notice)
                        self.unlisted.pop(scope, None)
                        is_outdated = is_outdated and deadline.at == NEVER
                if is_outdated and at and entry[0]:
                    self.changed.setdefault(rowkey, {})[entry] = None
        self._unread.clear()

    def skip_reported(self, old: Deadlines) -> None:
        """Forget the revivals that have been written for `old`, the index of the bucket that a snapshot replaces.

        Otherwise each snapshot would cause them again, and they could be large enough to cause the next snapshot.
        """
        old._read_notices()
        if not old.notices:
            return
        self._read_notices()
        names = {_name(scope) for scopes in self.changed.values() for scope in scopes}
        hidden = (scope for scope in old.listed if _name(scope) in names and old.is_listed(scope))
        unreported = {_name(scope) for scope in chain(hidden, *old.changed.values())}
        for rowkey in self.changed.keys() & old.notices.keys():
            self.changed[rowkey] = {it: clock for it, clock in self.changed[rowkey].items() if _name(it) in unreported}
            if not self.changed[rowkey]:
                del self.changed[rowkey]

    def _within(self, entry: bytes) -> list[tuple[bytes, Deadline]]:
        scopes = self.by_name.get(entry[: entry.index(0)].decode(), {})
        if entry in scopes and (len(scopes) == 1 or entry.count(0) > 1):
            return [(entry, scopes[entry])]
        return [each for each in scopes.items() if each[0].startswith(entry)]

    # -- what reads hide

    def __len__(self) -> int:
        return self.count

    def of(self, scope: bytes) -> Deadline | None:
        """Return the deadline of a key or field, even if it is void."""
        return self.by_name.get(_name(scope), {}).get(scope)

    def scopes_within(self, prefix: bytes) -> list[bytes]:
        """Return the scopes with a deadline that are a given key or field, or lie within it."""
        scopes = self.by_name.get(_name(prefix), {})
        if prefix in scopes and scopes[prefix].checksum != -1 and prefix.count(0) > 1:
            return [prefix]  # a field with a register has no fields, and its map may have very many
        return [scope for scope in scopes if scope.startswith(prefix)]

    def first_of(self, scopes: list[bytes]) -> int:
        """Return the earliest deadline in force among `scopes`, or NEVER."""
        first = NEVER
        for scope in scopes:
            if (deadline := self.of(scope)) and deadline.at < first and not is_void(deadline, self._get, scope):
                first = deadline.at
        return first

    def around(self, rowkey: bytes) -> int:
        """Return the earliest deadline in force on the key and the fields that contain a row, or NEVER."""
        return self.first_of(scopes_around(rowkey)) if _name(rowkey) in self.by_name else NEVER

    def earliest(self) -> int:
        """Return a time before which nothing in the bucket is hidden."""
        return 0 if self.listed or self.unlisted else self.next_due()

    def next_due(self) -> int:
        """Return the time from which `advance` has work, or NEVER."""
        return self.upcoming[0] if self.upcoming else NEVER

    def passed(self) -> list[bytes]:
        """Return the scopes that wait for their removal."""
        return [*self.listed, *self.unlisted]

    def count_expired(self, now: int) -> int:
        """Return about how many scopes have expired and are still stored, including those that `advance` has left."""
        found, places = len(self.listed) + len(self.unlisted), [0]
        while places:  # only the top of the heap is due
            if (at := places.pop()) < len(self.upcoming) and (due := self.upcoming[at]) <= now:
                found += len(self.by_due[due])
                places += 2 * at + 1, 2 * at + 2
        return min(found, self.count)  # renewals leave outdated entries behind

    def has_work(self) -> bool:
        """Return whether a sweeper has anything to do, now or later."""
        return bool(self.count or self.notices or self._unread or self.changed)

    # -- what notices hide from the feed

    def has_notices(self) -> bool:
        """Return whether the feed may have anything to hide. Call it before `is_listed`."""
        self._read_notices()
        return bool(self.listed)

    def is_listed(self, prefix: bytes) -> bool:
        """Return whether a row, object or scope lies within a scope that has expired according to a notice."""
        return self.first_of([scope for scope in scopes_around(prefix) if scope in self.listed]) != NEVER

    def without_listed(self, head: bytes, rows: list[Row]) -> list[Row]:
        """Return the rows of an object without those that have expired according to a notice."""
        return [row for row in rows if not self.is_listed(row[0])] if self.lists_part_of(head) else rows

    def lists_part_of(self, head: bytes) -> bool:
        """Return whether a notice lists an object's key, or a field of that key."""
        return self.has_notices() and any(scope in self.listed for scope in self.by_name.get(_name(head), ()))

    def hidden_by(self, rowkey: bytes, wants: Callable[[bytes], bool]) -> list[bytes]:
        """Return the wanted scopes of a notice that are still hidden."""
        notice = self.notices.get(rowkey) if self.has_notices() else None
        return [] if notice is None else list(filter(self.is_listed, filter(wants, notice.scopes)))

    def unchanged(self, notice: Notice) -> list[bytes]:
        """Return the scopes of a notice that still have the deadline which it listed."""
        listed = self.listed
        return [scope for scope, it in notice.scopes.items() if listed.get(scope) is notice or self.of(scope) is it]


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
