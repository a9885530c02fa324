"""The database file, and transactions on it.

Each transaction has a connection of its own.  An idle connection would keep the write-ahead log and cached pages of a
file alive while an administrator restores it, and SQLite would then mix the two states.  But a connection parses the
whole schema, so a loop over all tables shares one; see `Database.one_look` and `spare_readers.py`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql import SchemaMismatch, quote
from crdtsync.hub.connectors.sql.fences import UNFENCED, Fence
from crdtsync.hub.connectors.sqlite import values
from crdtsync.hub.connectors.sqlite.fence import enter
from crdtsync.hub.connectors.sqlite.file_watch import settled_state
from crdtsync.hub.connectors.sqlite.spare_readers import SpareReaders
from crdtsync.hub.spec import Flow
from crdtsync.support.portable.files import refuse_network_share, sqlite_uri

PAGE_ROWS = 1000
PAGE_BYTES = 8 << 20  # a page ends with the row that reaches it
LOOK_MILLISECONDS = 3  # of one attempt to get the write lock
ENTRIES = "SELECT name, type, rootpage, sql FROM sqlite_master WHERE type IN ('table', 'view')"
ROW_IDS = "SELECT lower(name), rowid FROM sqlite_master WHERE type IN ('table', 'view')"

Row = tuple[Any, ...]
T = TypeVar("T")


class Busy(Unavailable):
    """Another connection held its lock for longer than the hub would wait."""


class ReadOnly(Unavailable):
    """A statement has to write, and its connection may not."""


class Entry(NamedTuple):
    """In the catalogue."""

    name: str  # as it was declared
    kind: str  # "table", "virtual table" or "view"
    definition: str


class Reader(sqlite3.Connection):
    """A read-only connection.  It remembers where the catalogue has each name, since a search would read all of it."""

    _version: int | None = None
    _row_ids: dict[bytes, int]

    def entry(self, name: str) -> Entry | None:
        if (version := self.execute("PRAGMA schema_version").fetchall()[0][0]) != self._version:
            self._row_ids, self._version = dict(self._with_bytes(ROW_IDS)), version
        rows = self.execute(f"{ENTRIES} AND rowid = ?", (self._row_ids.get(_folded(name)),)).fetchall()
        return _entry(*rows[0]) if rows else None

    def _with_bytes(self, query: str) -> list[tuple[bytes, int]]:
        """Return texts as UTF-8 whatever the file's encoding is, and without a call of Python for each."""
        decode, self.text_factory = self.text_factory, bytes
        try:
            return self.execute(query).fetchall()
        finally:
            self.text_factory = decode


def _entry(name: str, kind: str, first_page: int, definition: str) -> Entry:
    return Entry(name, kind if first_page or kind == "view" else "virtual table", definition)


def _folded(name: str | bytes) -> bytes:
    """SQLite ignores the case of ASCII letters in names.  One that is not UTF-8 is read as bytes."""
    return (name.encode() if isinstance(name, str) else name).lower()


class Transaction:
    def __init__(
        self, connection: sqlite3.Connection, file_name: str, fence: Fence = UNFENCED, flows: Sequence[Flow] = ()
    ) -> None:
        self.connection, self.file_name, self._fence = connection, file_name, fence
        self.flows = flows  # they say which columns are counters
        self.execute = connection.execute

    def commit(self) -> None:
        """Raises TermOver if this node has lost its role meanwhile."""
        if self.connection.in_transaction:
            self._fence.require_term()
            self.connection.commit()

    def rows(self, query: str, *parameters: Any) -> list[Row]:
        return self.execute(query, parameters).fetchall()

    def one(self, query: str, *parameters: Any) -> Any:
        """The first value of the first row, or None."""
        rows = self.rows(query, *parameters)
        return rows[0][0] if rows else None

    def page(self, query: str, parameters: Sequence[Any]) -> tuple[list[Row], bool]:
        """The first rows of a query, bounded in number and bytes, and whether more follow."""
        rows: list[Row] = []
        size = 0
        with closing(self.execute(query, parameters)) as cursor:
            for row in cursor:
                if len(rows) >= PAGE_ROWS or size >= PAGE_BYTES:
                    return rows, True
                rows.append(row)
                size += sum([len(value) for value in row if type(value) in (str, bytes)])
        return rows, False

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """An exception undoes what was done within it.  A trigger may have ended the whole transaction by then."""
        self.execute("SAVEPOINT crdtsync")
        try:
            yield
        except BaseException:
            if self.connection.in_transaction:
                self.execute("ROLLBACK TO crdtsync")
            raise
        finally:
            if self.connection.in_transaction:
                self.execute("RELEASE crdtsync")

    def entry(self, name: str) -> Entry | None:
        if isinstance(self.connection, Reader):
            return self.connection.entry(name)
        return next((_entry(*row) for row in self.rows(f"{ENTRIES} AND name = ? COLLATE NOCASE", name)), None)

    def has_rows(self, table: str) -> bool:
        return self.has(table) and bool(self.rows(f"SELECT 1 FROM {quote(table)} LIMIT 1"))

    def has(self, name: str) -> bool:
        """Whether there is such a table or view."""
        return bool(self.rows("SELECT 1 FROM pragma_table_info(?) LIMIT 1", name))


def _take_write_lock(connection: sqlite3.Connection, timeout: float) -> None:
    """Begin a transaction.  SQLite itself would soon look only ten times a second, and miss a busy writer's pauses."""
    milliseconds = int(timeout * 1000)
    connection.execute(f"PRAGMA busy_timeout = {min(milliseconds, LOOK_MILLISECONDS)}")
    for remaining in reversed(range(milliseconds // LOOK_MILLISECONDS + 1)):
        try:
            connection.execute("BEGIN IMMEDIATE")
            break
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY or not remaining:
                raise
    connection.execute(f"PRAGMA busy_timeout = {milliseconds}")


class Database:
    def __init__(
        self, folder: Path, file_name: str, timeout: float, fence: Fence = UNFENCED, flows: Sequence[Flow] = ()
    ) -> None:
        self.path, self.file_name, self._timeout = (folder / file_name).absolute(), file_name, timeout
        self._fence, self._flows = fence, flows
        self.has_foreign_keys = True  # in the transactions that begin from here on
        self.joined: Transaction | None = None  # while it is set, `reading` and `writing` take part in it
        self.on_begin: Callable[[Transaction], None] | None = None  # it can refuse the file that was opened
        self.around_write: Callable[[], AbstractContextManager[None]] = nullcontext
        self.spare_readers: Callable[[], SpareReaders] = partial(SpareReaders, self.path)
        self._look: ExitStack | None = None  # within `one_look`.  It closes the connections
        self._spare: list[sqlite3.Connection] = []  # those of the look that are between two reads

    def exists(self) -> bool:
        """Return whether the file is there.  Raises Unavailable if no database may be in its place."""
        refuse_network_share(self.path, Unavailable)
        return self.path.is_file()

    @contextmanager
    def one_look(self) -> Iterator[None]:
        """Within it, reads use the same connection.  Each still has its own snapshot, and no lock outlasts it."""
        if self._look is not None:
            yield
            return
        try:
            with ExitStack() as self._look:
                yield
        finally:
            self._look, self._spare = None, []

    @contextmanager
    def _reader(self) -> Iterator[sqlite3.Connection]:
        if self._look is None:
            with self._connection("ro", self._timeout) as connection:
                yield connection
            return
        spare = self._spare
        connection = spare.pop() if spare else self._look.enter_context(self._connection("ro", self._timeout))
        with self._unavailable_on_error(), connection:
            yield connection
        spare.append(connection)

    @contextmanager
    def reading(self) -> Iterator[Transaction]:
        """One snapshot.  A connection that is read-only takes no exclusive lock when it closes."""
        if self.joined is not None:
            with self._unavailable_on_error():
                yield self.joined
            return
        with self._reader() as connection:
            connection.execute("BEGIN")
            yield self._admitted(Transaction(connection, self.file_name, flows=self._flows))

    @contextmanager
    def reading_briefly(self) -> Iterator[Transaction]:
        """Like `reading`, for a caller that leaves no cursor open.  It may get the connection of a recent scan."""
        if self.joined is not None or self._look is not None:
            with self.reading() as transaction:
                yield transaction
            return
        with (
            self._unavailable_on_error(),
            self.spare_readers().lent(partial(self._connect, "ro", self._timeout)) as connection,
        ):
            connection.execute("BEGIN")
            yield self._admitted(Transaction(connection, self.file_name, flows=self._flows))

    def data_version(self) -> str:
        """See `Catalogue.data_version`."""
        return settled_state(self.path)

    @contextmanager
    def reading_header(self) -> Iterator[Transaction]:
        """For pragmas that read the header.  It skips `on_begin`, for which SQLite would parse the schema."""
        if self.joined is not None:
            with self.reading() as transaction:
                yield transaction
            return
        with self._connection("ro", self._timeout) as connection:
            connection.execute("BEGIN")
            yield Transaction(connection, self.file_name, flows=self._flows)

    @contextmanager
    def writing(self, *, wait: bool = True) -> Iterator[Transaction]:
        """Commits unless there is an exception.  Raises Busy if another writer does not finish in time."""
        if self.joined is not None:
            with self._unavailable_on_error(), self.joined.savepoint():
                yield self.joined
            return
        with self.around_write(), self._connection("rw", self._timeout if wait else 0) as connection:
            connection.execute(f"PRAGMA foreign_keys = {self.has_foreign_keys:d}")
            with connection:
                _take_write_lock(connection, self._timeout if wait else 0)
                transaction = self._admitted(Transaction(connection, self.file_name, self._fence, self._flows))
                enter(connection, self._fence)
                yield transaction
                transaction.commit()
            # The last connection to close would do this while it locks readers out.
            with suppress(sqlite3.OperationalError):
                connection.execute("PRAGMA wal_checkpoint(PASSIVE)")

    def writing_if_needed(self, steps: Callable[[Transaction], T]) -> T:
        """Run steps that seldom have anything to write.  The write lock alone can fail the application's transaction.

        If they do write, they are run again from their beginning.
        """
        with suppress(ReadOnly), self.reading() as db:
            enter(db.connection, self._fence)  # a new term has to store its token
            return steps(db)
        with self.writing() as db:
            return steps(db)

    def _admitted(self, transaction: Transaction) -> Transaction:
        if self.on_begin is not None:
            self.on_begin(transaction)
        return transaction

    @contextmanager
    def _connection(self, mode: str, timeout: float) -> Iterator[sqlite3.Connection]:
        with self._unavailable_on_error(), closing(self._connect(mode, timeout)) as connection:
            yield connection

    def _connect(self, mode: str, timeout: float) -> sqlite3.Connection:
        if not self.exists():
            raise Unavailable(
                f"The database {self.path} does not exist. Put the file back, or correct `path`. If you create a new "
                "one, the hub asks what to do about the rows that it lacks."
            )
        address, kind = f"{sqlite_uri(self.path)}?mode={mode}", Reader if mode == "ro" else sqlite3.Connection
        connection = sqlite3.connect(
            address, timeout=timeout, isolation_level=None, check_same_thread=mode != "ro", factory=kind, uri=True
        )
        connection.text_factory = values.text
        return connection

    @contextmanager
    def _unavailable_on_error(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            kinds = {sqlite3.SQLITE_BUSY: Busy, sqlite3.SQLITE_READONLY: ReadOnly, sqlite3.SQLITE_ERROR: SchemaMismatch}
            kind = kinds.get(getattr(error, "sqlite_errorcode", 0) & 0xFF, Unavailable)
            raise kind(f"SQLite cannot use {self.file_name}: {error}.") from None
