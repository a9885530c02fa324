"""Keeps tables in step with a store, by reading its change feed.

Nothing here is called by a write. A `Copy` reads the feed when it is asked to, in steps of bounded size. It takes its
place in the feed before it lists the records, so whatever changes during the listing is read again afterwards.

A query whose backlog keeps growing holds the store's lock during each further step, and doubles the number of steps in
one hold until it gains on the writers. The background thread never holds them back in this way.

A table is copied again if the feed no longer reaches back to its position, if a snapshot transfer has replaced its
bucket, or if listing it is cheaper: listing a record costs a quarter of following it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple, Protocol

import msgspec

from crdtsync.query.tables import Record, Table, fields_of

ATOMIC_EVENTS = 2500  # changes of fields that are read in one hold of the store's lock: a few milliseconds
STEP_KEYS, STEP_SCANS = 4096, 32  # after which one step stops reading the feed
SETBACKS_MAX = 3  # steps in which writers have outrun a query's copying, after which they have to wait for it
BACKLOG_MIN, EVENTS_PER_ROW = 100_000, 5  # beyond both, listing the records again is faster than reading the feed
WAITS_MAX = 10  # rounds in a row in which the background thread leaves a table to its writers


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
        self._waits = self._last_backlog = 0  # see `should_wait`

    @property
    def listed(self) -> bool:
        """Whether the first listing of the records is complete."""
        return not self._unlisted

    def is_current(self) -> bool:
        """Return whether the table equals the store."""
        return not self._unlisted and self.cursor.is_current()

    def should_wait(self) -> bool:
        """Return whether writers replace the table so fast that one listing later costs less than following them.

        The background thread asks once in each round.
        """
        backlog = self.cursor.backlog()
        growth = backlog - self._last_backlog
        is_busy = growth > ATOMIC_EVENTS and growth * WAITS_MAX > EVENTS_PER_ROW * len(self.table)
        if is_busy and self._waits < WAITS_MAX:
            self._waits, self._last_backlog = self._waits + 1, backlog
            return True
        self._waits = self._last_backlog = 0
        return False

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
        if (description := self.table.description) is not None:
            row = description.row
            records = [(key, row(key, value if type(value) is dict else fields_of(value))) for key, value in records]
        self.table.apply(records, [key[skip:] for key in page.absent])
        if self.table.needs_rebuild:
            raise FeedLost
        if page.large:
            self.apply(self.read(page.large, large=True))


Transaction = Callable[[], AbstractContextManager[object]]


def catch_up(source: Source, copies: Sequence[Copy], transaction: Transaction) -> Iterator[None]:
    """Bring tables to one moment, that of the call or a later one, so that they show no half of a batch.

    Yields between two steps, when others may use the copies. The last changes are read in one hold of the store's lock.
    Writers that never leave so few, or keep changing a large key, have to take turns with the copying: see `_Race`.

    Raises FeedLost, and the errors of the store and of SQLite. The copies that are `torn` then must be dropped.
    """
    yield from _list(copies, transaction)
    race = _Race()
    while not _take_turn(source, copies, transaction, race.steps_in_turn):
        yield
        race.note(sum(copy.cursor.backlog() for copy in copies))


def follow(source: Source, copies: Sequence[Copy], transaction: Transaction, may_wait: bool = False) -> Iterator[None]:
    """Like `catch_up`, but never hold writers back. The tables may then also have some of the later changes.

    With `may_wait` it leaves the changes of an import for later; see `Copy.should_wait`.
    """
    yield from _list(copies, transaction)
    if may_wait and any(copy.should_wait() for copy in copies):
        return
    goals = {copy: copy.cursor.passes + 2 for copy in copies}  # the pass that is under way began before the call
    while not _advance(source, copies, transaction) and any(copy.cursor.passes < goals[copy] for copy in copies):
        yield


class _Race:
    """Decides how many steps the copying takes while it keeps writers out: none as long as it gains on them.

    The number doubles until it does gain, however fast they write.
    """

    def __init__(self) -> None:
        self.steps_in_turn = 0
        self._least = self._last = math.inf  # of the backlog
        self._setbacks = 0  # since it was least

    def note(self, backlog: int) -> None:
        """Take the number of unread events after the writers have had their turn."""
        if backlog < self._least:
            self._least, self._setbacks = backlog, 0
        elif backlog >= self._last:
            self._setbacks += 1
        if self._setbacks == SETBACKS_MAX:
            self.steps_in_turn = 2 * self.steps_in_turn or 1
            self._least, self._setbacks = backlog, 0
        self._last = backlog


def _list(copies: Sequence[Copy], transaction: Transaction) -> Iterator[None]:
    for copy in copies:
        while not copy.listed:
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


def _take_turn(source: Source, copies: Sequence[Copy], transaction: Transaction, steps: int) -> bool:
    """Take so many steps while writers are kept out, or one beside them. Returns whether the tables show one moment."""
    if not steps:
        return _advance(source, copies, transaction)
    with source.lock:
        for _ in range(steps):
            _advance(source, copies, transaction)
            if all(copy.is_current() for copy in copies):
                return True
    return False


def _advance(source: Source, copies: Sequence[Copy], transaction: Transaction) -> bool:
    """Copy all remaining changes, or the next ones if they are many. Returns whether the tables show one moment.

    They may not after a large key, which is read later than the others. The next call finds out whether it had changed.
    """
    with _changing(copies):
        pages = _last_changes(source, copies)
        if pages is not None and any(any(page) for page in pages):
            with transaction():
                for copy, page in zip(copies, pages, strict=True):
                    copy.apply(page)
    if pages is not None:
        return not any(page.large for page in pages)
    for copy in copies:
        if copy.cursor.backlog():
            with _changing([copy]), transaction():
                copy.step()
    return False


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
