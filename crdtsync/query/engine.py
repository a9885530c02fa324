"""Runs the queries of one node.

A query brings its tables up to date and takes a snapshot of the index, both under the engine's lock, and then runs
without any lock. A background thread follows the feed as well, so that a query finds little left to do and a deleted
record soon leaves the index's file. The engine's lock is taken before the store's, never after it.
"""

from __future__ import annotations

import logging
import secrets
import sqlite3
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from hashlib import blake2b
from itertools import repeat
from pathlib import Path
from typing import TypeVar

from crdtsync.errors import Closed, CrdtsyncError, IndexFailed, InvalidKey, QueryError, QueryTimeout
from crdtsync.query.bare_keys import hub_prefix
from crdtsync.query.catalogue import Catalogue
from crdtsync.query.compiler import Plan, compile_query
from crdtsync.query.copies import COPIES_MAX, INDEXES_MAX, Copies, Host
from crdtsync.query.feed import Copy, FeedLost, Selection, catch_up, follow
from crdtsync.query.live import Seen, Update
from crdtsync.query.parameters import bind
from crdtsync.query.parser import parse, parse_listing
from crdtsync.query.readers import NeedsWide, timed_out
from crdtsync.query.request import Request
from crdtsync.query.results import Rows
from crdtsync.query.saved import Index
from crdtsync.query.syntax import Listing, Statement, TableName
from crdtsync.query.tokens import error_at
from crdtsync.query.types import Type
from crdtsync.rows import keys
from crdtsync.support.clock import monotonic

log = logging.getLogger("crdtsync.query")
T = TypeVar("T")
THREAD = "crdtsync-query"
FOLLOW_INTERVAL = 1.0  # s between two rounds of the background thread
RETRY_INTERVAL = 60.0  # s that it waits after the index has failed
PAUSE = 0.0005  # s between two steps of copying, in which another thread can take the lock
TRIM_PAUSE = 0.02  # s between two attempts to empty SQLite's log
FORMER_SECONDS = 1.0  # for which a query remembers which of its tables have left the hub
PLANS_MAX = 128
TABLES_MAX = (COPIES_MAX - INDEXES_MAX) // 2  # of one query, so that they all fit into the index
FOREVER = threading.TIMEOUT_MAX / 2
COPYING = "The copying goes on in the background. Try again, or call index(), which waits for it."
DAMAGE = (sqlite3.Error, OSError)


@dataclass(slots=True)
class _Parsed:
    """The text of a query for one bucket."""

    statement: Statement | Listing
    tables: tuple[TableName, ...]
    written: tuple[Selection, ...]  # the records that have exactly their names
    is_literal: bool = False  # all of those had records in the last run, so the names stand for nothing else
    former: Sequence[str] = ()  # the warnings about its tables that have left the hub
    former_until: float = 0.0  # when they are looked up again, which would otherwise slow a quick query down


@dataclass(slots=True)
class _Prepared:
    """A query for one caller, with the tables and the plan of its last run."""

    statement: Statement
    selections: tuple[Selection, ...]
    parameters: tuple[Type, ...]
    lenient: bool
    copies: Sequence[Copy] = ()
    schema_versions: Sequence[int] = ()
    plan: Plan | None = None


class Engine:
    """The queries of one node. Thread-safe."""

    def __init__(self, host: Host, folder: Path | None, timeout: float, bytes_max: int) -> None:
        """The index is kept in `folder`, or in memory. `timeout` and `bytes_max` are the limits of a query."""
        self._host, self._folder, self._timeout, self._bytes_max = host, folder, timeout, bytes_max
        self._lock = threading.Lock()
        self._catalogue = Catalogue(host)
        self._copies: Copies | None = None  # opened on first use, and again after an error
        self._indexes: Sequence[Index] = ()  # of the index that failed
        self._epoch = secrets.token_bytes(16)  # makes the versions of live queries differ from those of other nodes
        self._parse = lru_cache(PLANS_MAX)(self._parsed)
        self._prepare = lru_cache(PLANS_MAX)(_Prepared)
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._follow, name=THREAD, daemon=True)
        self._thread.start()

    # -- queries

    def run(self, request: Request) -> Rows:
        """Return the result of a query.

        Raises QueryError, QueryTimeout, QueryTooLarge, Denied, IndexFailed, and the errors of a read.
        """
        rows, _ = self._answer(request, None)
        assert rows is not None
        return rows

    def poll(self, request: Request, seen: Seen) -> Update:
        """Return the result of a query if it differs from the one seen. Raises what `run` raises."""
        rows, version = self._answer(request, seen)
        if rows is None:
            return Update(None, seen)
        digest = blake2b(repr(rows.columns).encode(), digest_size=16)
        for row in rows:
            digest.update(repr(row).encode())
        return Update(None if digest.digest() == seen.digest else rows, Seen(version, digest.digest()))

    def prefixes(self, request: Request) -> list[tuple[str, str]]:
        """Return the buckets and prefixes of the keys that a query's result depends on. Raises QueryError, Denied."""
        selections = self._visible(request, self._meant(self._parse(request.text, request.bucket), request.bucket))
        found = [(each.bucket, prefix) for each in selections for prefix in each.prefixes]
        return found + [
            (each.bucket, hub_prefix(each.table)) for each in selections if self._catalogue.has_bare_keys(each)
        ]

    def _parsed(self, text: str, bucket: str) -> _Parsed:
        statement: Statement | Listing
        try:
            statement = parse(text)
            tables = statement.tables
        except QueryError:
            if (listing := parse_listing(text)) is None:
                raise
            statement, tables = listing, {} if listing.table is None else {listing.table: 0}
        for number, (table, at) in enumerate(tables.items()):
            if number == TABLES_MAX:
                raise error_at(text, at, f"A query may read {TABLES_MAX} tables")
            try:
                keys.check_bucket(bucket if table.bucket is None else table.bucket)
                keys.check_name(table.name, "A table's name", keys.NAME_MAX - 1)
            except InvalidKey as error:
                raise error_at(text, at, error.message.removesuffix(".")) from None
        written = tuple(Selection.whole(table.bucket or bucket, table.name) for table in tables)
        return _Parsed(statement, tuple(tables), written)

    def _meant(self, parsed: _Parsed, bucket: str) -> tuple[Selection, ...]:
        """Return the records that the names of a query's tables stand for."""
        if parsed.is_literal:
            return parsed.written
        meant = tuple(map(self._catalogue.resolved, parsed.tables, parsed.written, repeat(bucket)))
        return parsed.written if meant == parsed.written else meant

    def _visible(self, request: Request, whole: tuple[Selection, ...]) -> tuple[Selection, ...]:
        """Narrow tables to the caller's keys. Those get a copy of their own, so not even a column tells of the rest."""
        if request.visible is None:
            return whole
        return tuple(each._replace(prefixes=tuple(request.visible(each.bucket, each.prefix))) for each in whole)

    def _answer(self, request: Request, seen: Seen | None) -> tuple[Rows | None, bytes]:
        """Run a query, unless its tables have the version that was seen. Returns the rows and that version."""
        timeout = request.timeout or self._timeout
        deadline = monotonic() + timeout
        parsed = self._parse(request.text, request.bucket)
        statement, whole = (
            parsed.statement,
            parsed.written if parsed.is_literal else self._meant(parsed, request.bucket),
        )
        if isinstance(statement, Listing):
            return self._listed(request, statement, whole), b""
        cells, types = bind(statement, request.parameters)
        # A live query goes on when the last record with one of its fields is deleted.
        prepared = self._prepare(statement, self._visible(request, whole), types, bool(seen and seen.digest))
        wide = repaired = False
        while True:
            if not self._lock.acquire(False) and not self._lock.acquire(timeout=_left(deadline)):
                raise timed_out(timeout, "waiting for other queries")
            locked, index = True, self._copies
            try:
                index = index or self._opened()
                plan = self._plan(prepared, wide, deadline, timeout)
                index, version = self._opened(), b"" if seen is None else self._version(prepared.copies)
                if seen is not None and seen.version == version:
                    return None, version
                reader = index.readers.take(deadline)
                if index.database.has_snapshots:
                    self._lock.release()
                    locked = False
                try:
                    rows = reader.run(plan, cells + plan.constants, timeout)
                finally:
                    index.readers.give_back(reader)
                parsed.is_literal = whole is parsed.written and not plan.empty
                if plan.empty or plan.warnings:
                    rows.warnings = self._catalogue.warnings(request, [whole[at] for at in plan.empty]) + plan.warnings
                if former := self._former_tables(parsed, whole, plan):
                    rows.warnings = [*rows.warnings, *former]
                return rows, version
            except NeedsWide:
                wide = True
            except CrdtsyncError:  # some of them are an OSError too
                raise
            except DAMAGE as error:
                locked = locked or self._lock.acquire()
                self._discard(index, error)
                if repaired:
                    raise _failed(error) from error
                repaired = True
            finally:
                if locked:
                    self._lock.release()

    def _former_tables(self, parsed: _Parsed, whole: tuple[Selection, ...], plan: Plan) -> Sequence[str]:
        """Return the warnings about tables that have left the hub. One without records has a warning already."""
        if (now := monotonic()) >= parsed.former_until:
            parsed.former, parsed.former_until = self._catalogue.former_tables(whole), now + FORMER_SECONDS
        return () if len(plan.empty) == len(whole) else parsed.former

    def _listed(self, request: Request, listing: Listing, whole: tuple[Selection, ...]) -> Rows:
        """Return the result of `describe` for one table, or else of `show tables`."""
        if whole:
            return self._catalogue.columns(request, self._visible(request, whole)[0])
        return self._catalogue.tables(request, is_full=listing.is_full)

    def _plan(self, prepared: _Prepared, wide: bool, deadline: float, timeout: float) -> Plan:
        """Bring a query's tables up to date, and return a plan that fits their columns. Needs the lock."""
        plan, now = prepared.plan, time.time()
        for copy, version in zip(prepared.copies, prepared.schema_versions):  # noqa: B905 - on every query's path
            copy.used = now
            if copy.dropped or copy.table.schema_version != version or not copy.is_current():
                break
        else:
            if plan is not None and (plan.wide or not wide):
                return plan
        copies = self._current(prepared.selections, timeout, deadline)
        plan, versions = prepared.plan, [copy.table.schema_version for copy in copies]
        if plan is None or wide > plan.wide or copies != prepared.copies or versions != prepared.schema_versions:
            tables = {name: copy.table for name, copy in zip(prepared.statement.tables, copies, strict=True)}
            plan = compile_query(prepared.statement, tables, prepared.parameters, wide, prepared.lenient)
            prepared.copies, prepared.schema_versions, prepared.plan = copies, versions, plan
        return plan

    def _version(self, copies: Sequence[Copy]) -> bytes:
        tables = [(copy.table.name, copy.table.version) for copy in copies]
        return blake2b(repr(tables).encode(), digest_size=16, key=self._epoch).digest()

    # -- the index

    def _opened(self) -> Copies:
        """Return the index. Needs the lock. Raises Closed."""
        if self._stopping.is_set():
            raise Closed("The node has been closed.")
        if self._copies is None:
            self._copies = Copies(self._host, self._folder, self._bytes_max, self._indexes)
            self._epoch = secrets.token_bytes(16)
        return self._copies

    def _discard(self, index: Copies | None, error: Exception) -> None:
        """Delete an index that has failed, unless another thread has. Needs the lock."""
        log.warning("The query index has failed, and will be built again: %s", error)
        if index is not None and index is self._copies:
            self._copies, self._indexes = None, index.indexes
            index.discard()

    def _current(
        self,
        selections: Sequence[Selection],
        timeout: float = FOREVER,
        deadline: float | None = None,
        may_wait: bool = False,
    ) -> list[Copy]:
        """Return tables that have caught up. Needs the lock, and releases it between the steps.

        Only a query has a `deadline`, and needs its tables to show one moment.
        """
        bring_up = partial(follow, may_wait=may_wait) if deadline is None else catch_up
        while True:
            index = self._opened()
            copies = [index.get(each, is_read=deadline is not None) for each in selections]
            steps = bring_up(self._host, list(dict.fromkeys(copies)), index.transaction)
            while not any(copy.dropped for copy in copies):
                try:
                    next(steps)
                except StopIteration:
                    if not index.drop_outdated(copies):
                        return copies
                except BaseException as error:
                    for copy in copies:
                        if copy.torn:
                            index.drop(copy)
                    if not isinstance(error, FeedLost):
                        raise
                self._lock.release()
                try:
                    time.sleep(PAUSE)
                finally:
                    self._lock.acquire()
                self._opened()
                if deadline is not None and monotonic() > deadline:
                    raise QueryTimeout(f"The query was still copying its tables after {timeout:g} s.", hint=COPYING)

    def _maintain(self, work: Callable[[Copies], T]) -> T:
        """Do something with the index, under the lock. Raises IndexFailed if that fails on a new index too."""
        repaired = False
        with self._lock:
            while True:
                index = self._copies
                try:
                    return work(index := self._opened())
                except CrdtsyncError:
                    raise
                except DAMAGE as error:
                    self._discard(index, error)
                    if repaired:
                        raise _failed(error) from error
                    repaired = True

    def set_index(self, index: Index, wanted: bool) -> None:
        """Create an index and wait until its table has been copied, or drop it. Raises what `run` raises."""

        def change(copies: Copies) -> None:
            if wanted:  # first, since it is faster to index all rows at once
                self._current([Selection.whole(index.bucket, index.table)])
            self._opened().set_index(index, wanted)

        self._maintain(change)

    def indexes(self) -> list[Index]:
        """Return the indexes that have been asked for."""
        return self._maintain(lambda copies: list(copies.indexes))

    def purge(self) -> None:
        """Do the background thread's work now, until the files have no deleted record and no dropped bucket.

        It waits for the running queries that read earlier versions of rows.
        """
        self._maintain(self._follow_once)
        while not self._maintain(Copies.trim):
            time.sleep(TRIM_PAUSE)

    # -- the background thread

    def _follow(self) -> None:
        interval = FOLLOW_INTERVAL
        while not self._stopping.wait(interval):
            try:
                self._maintain(partial(self._follow_once, may_wait=True))
                interval = FOLLOW_INTERVAL
            except CrdtsyncError:  # logged by `_discard`, and the next query raises it too
                interval = RETRY_INTERVAL

    def _follow_once(self, index: Copies, may_wait: bool = False) -> None:
        for selection in index.wanted():
            try:
                self._current([selection], may_wait=may_wait)
            except Closed:
                raise
            except CrdtsyncError as error:  # such as a bucket that is no longer held; a query would raise it
                log.debug("The table %r cannot be copied: %s", selection.table, error)
        if self._opened().untrimmed:
            self._opened().trim()

    def close(self) -> None:
        """Interrupt the running queries, and save the index."""
        self._stopping.set()
        if (index := self._copies) is not None:
            index.readers.close()  # in memory, a running query holds the lock
        self._thread.join()
        with self._lock:
            index, self._copies = self._copies, None
            try:
                if index is not None:
                    index.close()
            except (*DAMAGE, CrdtsyncError) as error:
                log.warning("The query index could not be saved, and will be built again: %s", error)


def _left(deadline: float) -> float:
    return min(max(deadline - monotonic(), 0.0), FOREVER)


def _failed(error: Exception) -> IndexFailed:
    return IndexFailed(f"The query index cannot be read or written: {error}.")
