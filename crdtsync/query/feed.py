"""Keeps tables in step with a store, by reading its change feed.

Nothing here is called by a write. A `Copy` reads the feed when it is asked to, in steps of bounded size. It takes its
place in the feed before it lists the records, so whatever changes during the listing is read again afterwards.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple, Protocol

import msgspec

from crdtsync.query.tables import Record, Table

ATOMIC_EVENTS = 2500  # changes of fields that are read in one hold of the store's lock: a few milliseconds
STEP_KEYS, STEP_SCANS = 4096, 32  # after which one step stops reading the feed
PASSES_MAX = 3  # over the feed, after which `catch_up` no longer waits for the writers to leave a small enough rest
BACKLOG_MIN, EVENTS_PER_ROW = 100_000, 100  # beyond both, listing the records again is faster than reading the feed


class Selection(NamedTuple):
    """The records of one table that somebody may see."""

    bucket: str
    table: str
    prefixes: tuple[str, ...]  # of their keys, in order; each begins with `prefix`

    @classmethod
    def whole(cls, bucket: str, table: str) -> Selection:
        """Return the selection of all records of a table."""
        return cls(bucket, table, (f"{table}:",))

    @property
    def prefix(self) -> str:
        """How the keys of the table begin."""
        return f"{self.table}:"


class Position(msgspec.Struct):
    """A place in the feed that outlasts a restart."""

    token: str
    expired: list[str]  # keys with parts that had expired, but were not removed yet


class Page(NamedTuple):
    """Keys as they are now."""

    found: list[tuple[str, Any]]  # with their values
    absent: list[str]
    large: list[str]  # not read yet


class FeedLost(Exception):
    """The feed no longer tells everything that has changed, so the records have to be listed again."""


class Cursor(Protocol):
    """A place in the feed of the keys that have one prefix."""

    passes: int  # how often it has reached what was the end of the feed when it set out

    def is_current(self) -> bool:
        """Return whether nothing can have changed. It is cheap. Raises BucketNotHeld."""

    def backlog(self) -> int:
        """Return the number of unread events in the bucket."""

    def changed(self) -> list[str]:
        """Take one step and return the keys that it has passed, each once. Raises FeedLost."""

    def position(self) -> Position: ...


class Source(Protocol):
    """The store of a node."""

    @property
    def lock(self) -> AbstractContextManager[Any]:
        """Keeps writers out."""

    def cursor(self, bucket: str, prefix: str, after: Position | None) -> Cursor:
        """Return a cursor at a saved position, or at the end of the feed. Raises FeedLost."""

    def page(self, bucket: str, prefix: str, after: str) -> list[tuple[str, Any]]:
        """Return the next keys after the key `after`, with their values. There are none at the end."""

    def read(self, bucket: str, keys: list[str], large: bool) -> Page:
        """Read keys. Without `large`, leave out those that would take long."""


class Copy:
    """A table, and how far it has followed the store. Writing it needs a transaction, as for `Table`."""

    def __init__(self, source: Source, selection: Selection, table: Table, cursor: Cursor, listed: bool) -> None:
        """Unless `listed`, the table is empty and the cursor is at the end of the feed."""
        self.selection, self.table, self.cursor = selection, table, cursor
        self.used = time.time()  # when a query last read it
        self.torn = False  # a step has broken off, and may have left the table behind the cursor
        self.dropped = False  # the table no longer exists
        self._source = source
        self._unlisted = [] if listed else list(selection.prefixes)
        self._after = ""  # the last key that has been listed

    @property
    def listed(self) -> bool:
        """Whether the first listing of the records is complete."""
        return not self._unlisted

    def is_current(self) -> bool:
        """Return whether the table equals the store."""
        return not self._unlisted and self.cursor.is_current()

    def step(self) -> None:
        """Copy the next page of the listing, or else the next changes. Raises FeedLost."""
        if self.listed:
            backlog = self.cursor.backlog()
            if backlog > BACKLOG_MIN and backlog > EVENTS_PER_ROW * len(self.table):
                raise FeedLost
            self.apply(self.read(self._changed_keys(), large=True))
        elif page := self._source.page(self.selection.bucket, self._unlisted[0], self._after):
            self.apply(Page(page, [], []))
            self._after = page[-1][0]
        else:
            del self._unlisted[0]

    def _changed_keys(self) -> list[str]:
        """Return the keys of the next changes. Many, and in order, share more of the pages that a commit writes."""
        keys, passes = set[str](), self.cursor.passes
        for _ in range(STEP_SCANS):
            keys.update(self.cursor.changed())
            if len(keys) >= STEP_KEYS or self.cursor.passes > passes:
                break
        return sorted(keys)

    def read(self, keys: list[str], large: bool) -> Page:
        """Read those of the keys that belong to the selection."""
        bucket, _, prefixes = self.selection
        return self._source.read(bucket, [key for key in keys if key.startswith(prefixes)], large)

    def apply(self, page: Page) -> None:
        """Write keys that have been read to the table. Raises FeedLost."""
        skip = len(self.selection.prefix)
        records: list[Record] = [(key[skip:], value) for key, value in page.found]
        self.table.apply(records, [key[skip:] for key in page.absent])
        if self.table.needs_rebuild:
            raise FeedLost
        if page.large:
            self.apply(self.read(page.large, large=True))


Transaction = Callable[[], AbstractContextManager[object]]


def catch_up(source: Source, copies: Sequence[Copy], transaction: Transaction) -> Iterator[None]:
    """Bring tables up to at least the moment of the call. Yields between two steps, when others may use the copies.

    The last changes are read in one hold of the store's lock, so that at the end the tables show one moment and no half
    of a batch. The exceptions are large keys, and writers that outrun the copying for PASSES_MAX passes.

    Raises FeedLost, and the errors of the store and of SQLite. The copies that are `torn` then must be dropped.
    """
    for copy in copies:
        while not copy.listed:
            with _changing([copy]), transaction():
                copy.step()
            yield
    goals = [copy.cursor.passes + PASSES_MAX for copy in copies]
    while not _finish(source, copies, transaction):
        unfinished = [copy for copy, goal in zip(copies, goals, strict=True) if copy.cursor.passes < goal]
        if not unfinished:
            return
        for copy in unfinished:
            with _changing([copy]), transaction():
                copy.step()
        yield


@contextmanager
def _changing(copies: Sequence[Copy]) -> Iterator[None]:
    try:
        yield
    except BaseException:
        for copy in copies:
            copy.torn = True
        raise


def _finish(source: Source, copies: Sequence[Copy], transaction: Transaction) -> bool:
    """Copy all remaining changes. Returns False, and does nothing, if they are too many for one step."""
    with _changing(copies):
        pages = _last_changes(source, copies)
        if pages is not None and any(any(page) for page in pages):
            with transaction():
                for copy, page in zip(copies, pages, strict=True):
                    copy.apply(page)
    return pages is not None


def _last_changes(source: Source, copies: Sequence[Copy]) -> list[Page] | None:
    """Read all remaining changes of each copy as of one moment. Returns None, and reads none, if they are too many."""
    with source.lock:
        if any(copy.cursor.backlog() > ATOMIC_EVENTS for copy in copies):
            return None
        pages = []
        for copy in copies:
            keys = dict.fromkeys(copy.cursor.changed())
            while copy.cursor.backlog():
                keys.update(dict.fromkeys(copy.cursor.changed()))
            pages.append(copy.read(list(keys), large=False))
        return pages
