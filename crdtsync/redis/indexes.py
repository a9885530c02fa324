"""Keeps indexes of large hashes, sets and sorted sets in memory, so that a command need not read the whole key.

An index is built in steps when a command first needs it. A change of a row, by any writer or node, only marks its
entry as stale. The next command reads the stale entries again, through its own transaction.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from crdtsync.redis.limits import INDEXED_MAX
from crdtsync.rows.packed import Row

if TYPE_CHECKING:
    from crdtsync.storage.bucket import Bucket
    from crdtsync.storage.store import Store

INDEXES_MAX = 10_000  # of one bucket
STEP_ROWS = 1000
STALE_MAX = 100_000  # an index with more stale entries than this, and than it has entries, is dropped
TRIM_EVERY = 1000  # uses


class Index(ABC):
    """It covers the rows under `prefix`. In its methods, `space` is the Keyspace through which it reads."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix
        self.stale: set[bytes] = set()  # the names of the entries
        self.after: bytes | None = b""  # the last row key that has been loaded; None once all are
        self._left = 0  # stale entries after the last step

    def advance(self, space: Any) -> bool:
        """Do one step of the work that remains, and return whether the index is up to date."""
        if self.after is not None:
            rows, is_complete = space.some_rows(self.prefix, self.after, STEP_ROWS)
            self.load(space, space.visible(rows))
            self.after = None if is_complete else rows[-1][0]
        else:
            # A step also takes as many entries as writers have added since the last, or it might never catch up.
            self._left = max(min(self._left or len(self.stale), len(self.stale)) - STEP_ROWS, 0)
            while len(self.stale) > self._left:
                name = self.stale.pop()
                try:
                    self.refresh(space, name)
                except Exception:  # such as a damaged row, which is repaired later
                    self.stale.add(name)
                    raise
        return self.after is None and not self.stale

    def weight(self) -> int:
        """Return how much it counts towards INDEXED_MAX."""
        return len(self) + len(self.stale)

    @abstractmethod
    def __len__(self) -> int: ...

    @abstractmethod
    def name_in(self, rowkey: bytes) -> bytes:
        """Return the name of the entry that a row belongs to."""

    @abstractmethod
    def load(self, space: Any, rows: list[Row]) -> None:
        """Add the entries of the next visible rows."""

    @abstractmethod
    def refresh(self, space: Any, name: bytes) -> None:
        """Read one entry again."""


class NotIndexed(Exception):
    """A command needs an index that takes long to prepare. It runs again afterwards, and others are served before."""

    def __init__(self, prefix: bytes) -> None:
        super().__init__()
        self.prefix = prefix


class Indexes:
    """It listens to one bucket only while it has an index. Every call needs the store's lock."""

    def __init__(self, store: Store, name: str) -> None:
        self._store, self._name = store, name
        self._bucket: Bucket | None = None
        self._indexes: dict[bytes, dict[type, Index]] = {}  # by prefix and class, the least recently used first
        self._uses = 0

    def get(self, bucket: Bucket | None, prefix: bytes) -> dict[type, Index]:
        """Return the indexes of a collection, by their class."""
        if bucket is not self._bucket:  # a snapshot transfer has replaced it
            self.clear()
            self._bucket = bucket
        if found := self._indexes.pop(prefix, {}):
            self._indexes[prefix] = found
        self._uses += 1
        if self._uses % TRIM_EVERY == 0:
            self.trim()
        return found

    def add(self, index: Index) -> None:
        if not self._indexes:
            self._store.core.on_change.append(self._on_change)
        self._indexes.setdefault(index.prefix, {})[type(index)] = index

    def note(self, rowkeys: Sequence[bytes]) -> None:
        """Mark the entries of these rows as stale."""
        indexes = self._indexes
        for rowkey in rowkeys if indexes else ():
            if found := indexes.get(rowkey[: rowkey.index(0) + 2]):
                for index in found.values():
                    index.stale.add(index.name_in(rowkey))
                    if len(index.stale) > STALE_MAX and len(index.stale) > len(index):
                        self.drop(index.prefix)

    def clear(self) -> None:
        for prefix in list(self._indexes):
            self.drop(prefix)

    def trim(self) -> None:
        """Drop the least recently used indexes that exceed the limits, but never the one in use."""
        sizes = [(prefix, sum(each.weight() for each in found.values())) for prefix, found in self._indexes.items()]
        total = sum(size for _, size in sizes)
        for prefix, size in sizes[:-1]:
            if total > INDEXED_MAX or len(self._indexes) > INDEXES_MAX:
                self.drop(prefix)
                total -= size

    def drop(self, prefix: bytes) -> None:
        if self._indexes.pop(prefix, None) and not self._indexes:
            self._store.core.on_change.remove(self._on_change)

    def _on_change(self, bucket: str, rowkeys: Sequence[bytes], is_local: bool) -> None:
        if bucket == self._name:
            self.note(rowkeys)
