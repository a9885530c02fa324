"""The OrderedMap on LMDB: one file in LMDB 0.9 format, with every commit fully synced.

The databases `rows` and `log` are stored as blocks; see blocks.py.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import Any, cast

import lmdb

from crdtsync.errors import DiskFull, StoreDamaged, TableFailed
from crdtsync.kernels import BlockCursor, Entries
from crdtsync.rows.packed import Row
from crdtsync.storage.integrity.clean_shutdown import distrust
from crdtsync.storage.table import migration
from crdtsync.storage.table.blocks import PACKED, BadBlock, Corrections, block_problem, block_size, write_blocks
from crdtsync.storage.table.encoding import PREFIX, ROWS, STEM
from crdtsync.storage.table.kv import READ_BYTES_MAX, Changes, Paging, Snapshot
from crdtsync.storage.table.lmdb_file import (
    SALVAGE_HINT,
    SYSTEM_HINTS,
    check_access,
    check_file,
    cut_unused_end,
    open_environment,
    system_fault,
    unreadable,
)
from crdtsync.storage.table.writeback import early_writeback
from crdtsync.storage.turns import Turns
from crdtsync.storage.util.forks import Forks, check_fork
from crdtsync.storage.wal.mmap_disk import chown_to_parent
from crdtsync.support.portable import sync_directory
from crdtsync.support.portable.files import CAN_REPLACE_MAPPED_FILE, MAPPING_TAKES_DISK_SPACE, free_bytes
from crdtsync.support.portable.host import address_space_limit

Finder = Callable[[bytes], bytes | None]
log = logging.getLogger("crdtsync.storage")
LARGE_COMMIT = 10_000  # after a commit with more entries (at worst a page each), releasing memory is worthwhile
WRITEBACK_FROM = 2000  # entries from which a commit may write enough pages to pay for a thread
GROW_AT = 0.8  # the map is doubled when this fraction is in use, because even deletes need free pages
# Seconds that a resize, and so every writer, waits for snapshots to close: normally, and when the map is full.
GROW_SOON, GROW_NOW = 0.05, 1.0
PAGES_PER_BYTE = 4  # approximate bytes of pages that a commit touches per byte that it puts
HEADROOM = 4 << 20
MAP_BYTES_MIN = 16 << 20  # the smallest map to try when address space is short
ADDRESS_SPACE_SHARE = 4  # under `ulimit -v`, the map starts with at most a quarter of the limit
STOPPED = "The conversion of the row table has stopped without losing data."
ROOM_FOR_ERRORS = 4 << 20  # with fewer free bytes than this, an LMDB I/O error is reported as a full disk


class LmdbMap:
    """An OrderedMap in one LMDB file. Snapshots and commits may run on any thread; commits are serialized."""

    paging = Paging()

    def __init__(
        self, path: str | os.PathLike[str], map_bytes: int, upgrade: bool = False, *, is_read_only: bool = False,
        check_path: Callable[[], None] = lambda: None,
    ) -> None:  # fmt: skip
        """Open or create the file. Raises StoreDamaged, StoreUnavailable, DiskFull, TableFailed.

        A table of an earlier format is read-only, unless `upgrade` converts it. The marker must be replaced first.
        `check_path` raises OSError if the path has come to lead to another store's table.
        """
        self.path, self._is_read_only, self.check_path = os.fspath(path), is_read_only, check_path
        check_file(self.path)
        check_access(self.path)
        self._generation = Forks.generation
        self.closed = bytearray(1)  # tells the cursors of open snapshots that the mapping is gone
        self._writing = threading.Lock()
        # Acquired directly, because KeyboardInterrupt inside Condition.__enter__ would leave it held.
        self._env_lock = threading.RLock()
        self._snapshot_closed = threading.Condition(self._env_lock)
        self._open_snapshots, self._map_full, self._excess_memory = 0, False, False
        self._failed = False  # a commit has failed, and LMDB refuses everything until the file is reopened
        if MAPPING_TAKES_DISK_SPACE:
            map_bytes = min(map_bytes, MAP_BYTES_MIN)
        if (limit := address_space_limit()) is not None:
            map_bytes = min(map_bytes, limit // ADDRESS_SPACE_SHARE)
        if not os.path.exists(self.path):
            self._create(map_bytes)
        self._map_bytes = map_bytes
        self._opened: lmdb.Environment | None = None
        self._databases: dict[str, Any] = {}
        # Called before a commit with each LMDB database and the keys that it will put or delete there. It may raise.
        self.on_write: Callable[[str, Iterable[bytes]], None] | None = None
        self.counters: Counter[str] = Counter()  # the store replaces it with its own
        self.turns: Turns | None = None  # the store's; its writers run while a commit waits for the disk
        self.corrections = {name: Corrections(self.path, self._count_correction) for name in PACKED}
        self._open_env()
        try:
            for name in PACKED if upgrade else ():
                if name in self._databases:
                    self._upgrade(name)
        except BaseException:
            self.close()
            raise

    @property
    def has_unpacked_rows(self) -> bool:
        """Whether rows are still stored as in format 1."""
        return ROWS in self._databases

    def _upgrade(self, name: str) -> None:
        """Move a database's entries into blocks, or continue to."""
        log.info("%s: converting the database %r to blocks", self.path, name)
        more = True
        while more:
            self.reserve(migration.STEP_BYTES)
            try:
                more = migration.move_some(self._env, self._databases[name], self._handle(PACKED[name]))
            except lmdb.MapFullError:  # a step can end with a value of any size
                self._map_full = True
            except (BadBlock, lmdb.CorruptedError, lmdb.PageNotFoundError) as error:
                text = f"{self.path} is corrupt: {self.bad_block(str(error))}."
                raise StoreDamaged(text, changed=STOPPED) from error
            except lmdb.Error as error:
                fault = self._fault(error)
                fault.changed, fault.hint = STOPPED, "Check the disk and its free space, then start the node again."
                raise fault from error
        self.trim_memory()  # also forgets the deleted database

    @property
    def _env(self) -> lmdb.Environment:
        """The open environment. Raises StoreDamaged if `trim_memory` failed to reopen it and a retry fails too."""
        with self._env_lock:
            return self._open_env() if self._opened is None else self._opened

    def _open_env(self) -> lmdb.Environment:
        try:
            self.check_path()
        except OSError as error:
            raise TableFailed(f"The row table cannot be opened again: {error}.") from error
        lock = f"{self.path}-lock"
        locked = os.path.exists(lock)
        env = self._open(self.path, self._map_bytes)
        try:
            if not locked:
                chown_to_parent(lock)
            self._databases = existing(env)
        except lmdb.Error as error:
            env.close()
            raise system_fault(self.path, error) or unreadable(self.path, error) from error
        env.reader_check()
        self._opened = env
        return env

    def _create(self, map_bytes: int) -> None:
        """Create the file under a temporary name, sync it, then rename it and sync the directory.

        LMDB syncs neither its first pages nor the directory, so a power cut could leave a partial file or none.
        """
        fresh = f"{self.path}.new"
        for leftover in (fresh, f"{fresh}-lock"):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(leftover)
        env = self._open(fresh, map_bytes)
        try:
            env.sync(True)
        except lmdb.Error as error:
            raise self._fault(error) from error
        finally:
            env.close()
        os.unlink(f"{fresh}-lock")
        chown_to_parent(fresh)
        os.replace(fresh, self.path)
        sync_directory(os.path.dirname(self.path) or ".")

    def _open(self, path: str, map_bytes: int) -> lmdb.Environment:
        existing = os.path.exists(path)
        while True:
            try:
                return open_environment(path, map_bytes, self._is_read_only)
            except lmdb.Error as error:
                if isinstance(error, lmdb.MemoryError) and map_bytes > MAP_BYTES_MIN:
                    map_bytes //= 2  # the address space is limited: map less now and grow later
                    continue
                if (fault := system_fault(self.path, error)) is not None:
                    raise fault from error
                if existing:
                    raise StoreDamaged(f"LMDB cannot open {path}: {error}.") from error
                raise self._fault(error) from error

    def snapshot(self) -> Snapshot:
        check_fork(self._generation)
        self._recover()
        with self._env_lock:
            self._open_snapshots += 1
        try:
            with self._env_lock:  # `replace_file` must not come between the transaction and its handles
                return LmdbSnapshot(self, self._env.begin(buffers=True), dict(self._databases))
        except BaseException as error:
            self.snapshot_closed()
            if isinstance(error, lmdb.Error):
                raise self._fault(error) from error
            raise

    def snapshot_closed(self) -> None:
        """Record that a snapshot was closed."""
        with self._env_lock:
            self._open_snapshots -= 1
            self._snapshot_closed.notify_all()

    def commit(self, changes: Changes) -> None:
        check_fork(self._generation)
        self._recover()
        with self._writing:
            try:
                self._commit(changes)
            except lmdb.MapFullError as error:
                self._map_full = True  # the next `reserve` doubles the map, whatever size it is given
                raise self._fault(error) from error
            except BadBlock as error:
                text = f"The row table {self.path} is corrupt: {self.bad_block(str(error))}."
                raise TableFailed(text, hint=SALVAGE_HINT) from error
            except lmdb.Error as error:
                self._failed = True
                with contextlib.suppress(lmdb.Error), self._env.begin():  # reopening would end the running backups
                    self._failed = False
                raise self._fault(error) from error
            finally:
                self._excess_memory |= changes.entries() > LARGE_COMMIT

    def _recover(self) -> None:
        """Reopen the file after a failed commit. Once a meta page write has failed, LMDB refuses all access."""
        if self._failed:
            self.trim_memory()

    @contextlib.contextmanager
    def physical(self, exclusive: bool) -> Iterator[tuple[lmdb.Environment, dict[str, Any]]]:
        """Keep the environment open, and yield it with its databases. If `exclusive`, commits wait; else snapshots."""
        check_fork(self._generation)
        with self._writing if exclusive else self._env_lock:
            yield self._env, dict(self._databases)

    def replace_file(self, copy: str) -> None:
        """Rename an equal copy over the file, which is opened at its next use. Call within `physical(exclusive=True)`.

        Open snapshots keep the old environment, which the caller closes after them. On Windows there may be none.
        Raises OSError.
        """
        with self._env_lock:
            self.check_path()
            if not CAN_REPLACE_MAPPED_FILE:
                self._env.close()
                self._opened = None
            Path(f"{self.path}-lock").unlink(missing_ok=True)  # two environments cannot share a reader table
            os.replace(copy, self.path)
            self._opened, self._excess_memory, self._failed = None, False, False

    def _commit(self, changes: Changes) -> None:
        if not self._databases.keys().isdisjoint(PACKED):
            raise TableFailed(f"The row table {self.path} has an earlier format, and was opened only for reading.")
        for name, entries in changes.puts.items():
            if len(entries):
                self._handle(PACKED.get(name, name))
        size = block_size(self._env)
        with contextlib.ExitStack() as committing, self._env.begin(write=True) as txn:
            for name in {**changes.deletes, **changes.puts}:
                stored = PACKED.get(name, name)
                handle = self._databases.get(stored)
                if handle is None:
                    continue
                entries, gone = changes.puts.get(name) or Entries(), changes.deletes.get(name) or Entries()
                entries.sort()
                gone.sort()
                if name in PACKED:
                    correct = self.corrections[name].correct
                    keys: Iterable[bytes] = write_blocks(txn, handle, size, entries, gone, correct)
                else:
                    keys = chain(gone, entries)
                    deque(map(txn.delete, gone, repeat(b""), repeat(handle)), maxlen=0)
                    _put(txn.cursor(handle), entries)
                if self.on_write is not None:
                    self.on_write(stored, keys)
            for name, stored in PACKED.items():
                keys = self.corrections[name].rewrite(txn, self._databases.get(stored))
                if keys and self.on_write is not None:
                    self.on_write(stored, keys)
            if changes.entries() >= WRITEBACK_FROM:
                committing.enter_context(early_writeback(self.path))
            if self.turns is not None:
                self.turns.give()
        if self.turns is not None:
            self.turns.take()

    def find_flipped_bits(self, name: str) -> None:
        """Read all blocks of a database, so that the next commit rewrites those with a flipped bit."""
        if (handle := self._databases.get(PACKED[name])) is not None:
            with self._env.begin() as txn:
                block_problem(txn, handle, self.corrections[name].correct)

    def _count_correction(self) -> None:
        self.counters["blocks_corrected"] += 1

    def _handle(self, name: str) -> Any:
        """Return the handle of an LMDB database, which is created if it does not exist."""
        if name not in self._databases:
            with self._env_lock:  # a snapshot that began earlier must not get the handle
                self._databases[name] = self._env.open_db(name.encode(), create=True)
        return self._databases[name]

    def bad_block(self, problem: str) -> BadBlock:
        """Return the error for a corrupt block, and make the next start verify the table so that it can be salvaged."""
        with contextlib.suppress(OSError):
            self.check_path()
            distrust(Path(self.path))
        return BadBlock(problem)

    def reserve(self, size: int) -> None:
        """Grow the map if a commit of `size` bytes might fill more than four fifths of it.

        Growing moves the mapping, so this waits until no transaction is open. On a timeout it leaves the map as it is.
        """
        self._recover()
        if not self.must_grow(size):
            return
        needed = self._needed(size)
        with self._env_lock:  # keeps the environment open
            room = int(self._env.info()["map_size"])
        timeout = GROW_NOW if self._map_full else GROW_SOON
        while needed >= GROW_AT * room or self._map_full:
            room, self._map_full = 2 * room, False
        with self._writing, self._env_lock:
            if self._snapshot_closed.wait_for(lambda: self._open_snapshots == 0, timeout=timeout):
                try:
                    self._env.set_mapsize(room)
                except lmdb.Error as error:
                    self._failed = True  # LMDB has dropped the old mapping
                    hint = SYSTEM_HINTS.get(getattr(error, "code", 0))
                    text = f"The row table {self.path} cannot grow to {room:,} bytes: {error}."
                    raise TableFailed(text, hint=hint) from error
                self._map_bytes = room

    def must_grow(self, size: int) -> bool:
        """Return whether a commit of `size` bytes might pass four fifths of the map, or the last commit filled it.

        Also true after a failed commit, because reopening the file needs all snapshots closed, just as growing does.
        """
        with self._env_lock:
            return self._failed or self._map_full or self._needed(size) >= GROW_AT * int(self._env.info()["map_size"])

    def _needed(self, size: int) -> int:
        return self.used() + PAGES_PER_BYTE * size + HEADROOM

    def _fault(self, error: lmdb.Error) -> DiskFull | TableFailed:
        with contextlib.suppress(OSError):
            free = free_bytes(os.path.dirname(self.path) or ".")
            if isinstance(error, lmdb.MapFullError) or free < ROOM_FOR_ERRORS:
                return DiskFull(f"There is no room for the row table {self.path} ({error}).")
        return TableFailed(f"The row table {self.path} cannot be used: {error}.")

    def maintain(self) -> None:
        self._env.reader_check()

    def has_excess_memory(self) -> bool:
        return self._excess_memory

    def trim_memory(self) -> None:
        """Reopen the file. Until it is closed, LMDB keeps the pages of its largest commit, up to half a gigabyte."""
        check_fork(self._generation)
        if not self._writing.acquire(blocking=False):  # a running commit may be slow, and leaves excess memory again
            return
        try:
            with self._env_lock, contextlib.suppress(FileNotFoundError):  # a file that has moved stays open
                if self._open_snapshots == 0 and self._opened is not None:
                    self.check_path()
                    self._opened.close()
                    self._opened, self._excess_memory, self._failed = None, False, False
                    self._open_env()
        finally:
            self._writing.release()

    def used(self) -> int:
        with self._env_lock:  # keeps the environment open
            return int(self._env.info()["last_pgno"] + 1) * int(self._env.stat()["psize"])

    def forked(self) -> bool:
        """Return whether this process is a forked child of the one that opened the map."""
        return self._generation != Forks.generation

    def close(self) -> None:
        was_closed, self.closed[0] = self.closed[0], 1
        if not self.forked() and self._opened is not None:
            self._opened.close()
            if not (was_closed or self._is_read_only):
                with contextlib.suppress(OSError):
                    self.check_path()
                    cut_unused_end(self.path)


def existing(env: lmdb.Environment) -> dict[str, Any]:
    """Return handles for the databases in the file."""
    with env.begin() as txn, txn.cursor() as cursor:
        names = [bytes(key).removesuffix(b"\0") for key in cursor.iternext(values=False)]  # LMDB 1 adds the NUL
    return {name.decode(): env.open_db(name, create=False) for name in names}


def _put(cursor: lmdb.Cursor, entries: Entries) -> None:
    """Put sorted entries. Those beyond the last key are appended, which fills their pages completely.

    For duplicate keys the last entry wins.
    """
    beyond = entries.after(bytes(cursor.key())) if cursor.last() else 0
    cursor.putmulti(entries.pairs(0, beyond))
    taken, added = cursor.putmulti(entries.pairs(beyond, len(entries)), append=True)
    if taken != added:  # append mode skips a key that does not ascend
        cursor.putmulti(entries.pairs(beyond, len(entries)))


def _find_nothing(key: bytes) -> None:
    """Return None: the lookup function for a database that does not exist."""


def _find_unpacked(cursor: lmdb.Cursor, otherwise: Finder, key: bytes) -> bytes | None:
    return next(_copies(cursor))[1] if cursor.set_key(key) else otherwise(key)


def _copies(cursor: lmdb.Cursor) -> Iterator[tuple[bytes, bytes]]:
    """Iterate from a cursor's position on. No Python code sees a buffer, which another thread could unmap meanwhile."""
    flat = map(bytes, chain.from_iterable(cursor.iternext()))
    return zip(flat, flat, strict=True)


class LmdbSnapshot:
    """A read transaction, with the databases that existed when it began. It returns copies of LMDB's buffers."""

    def __init__(self, owner: LmdbMap, txn: lmdb.Transaction, databases: dict[str, Any]) -> None:
        self._owner, self._txn, self._databases, self._closed = owner, txn, databases, bytearray(1)
        self._finders: dict[str, Finder] = {}  # those not in use: a signal handler may read during another read

    def get(self, database: str, key: bytes) -> bytes | None:
        try:
            find = self._finders.pop(database, None) or self.finder(database)
            value = find(key)
        except lmdb.Error as error:
            raise unreadable(self._owner.path, error) from error
        self._finders[database] = find
        return value

    def finder(self, database: str) -> Finder:
        blocks, unpacked = self._blocks(database), self._databases.get(database)
        find: Finder = _find_nothing if blocks is None else blocks.get
        return find if unpacked is None else partial(_find_unpacked, self._txn.cursor(unpacked), find)

    def get_many(self, database: str, keys: list[bytes]) -> list[tuple[bytes, bytes]]:
        try:
            find = self._finders.pop(database, None) or self.finder(database)
            pairs = [pair for pair in zip(keys, map(find, keys), strict=True) if pair[1] is not None]
        except lmdb.Error as error:
            raise unreadable(self._owner.path, error) from error
        self._finders[database] = find
        return cast("list[tuple[bytes, bytes]]", pairs)

    def range(self, database: str, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        try:
            blocks = self._blocks(database)
            if blocks is not None and blocks.set_range(start, stop):
                yield from blocks
            if database in self._databases:  # in a table that is partly converted, these keys follow the blocks
                with self._txn.cursor(self._databases[database]) as cursor:
                    for pair in _copies(cursor) if cursor.set_range(start) else ():
                        if stop is not None and pair[0] >= stop:
                            return
                        yield pair
        except lmdb.Error as error:
            raise unreadable(self._owner.path, error) from error

    def plain_rows(
        self, start: bytes, stop: bytes | None, most: int, clock: dict[int, int] | None = None
    ) -> Generator[list[Row], None, bytes | None]:
        """Yield the rows with start <= physical key < stop, decoded straight from their blocks, in lists of `most`.

        It ends before a long key or a corrupt row, and returns the key at which `range` has to continue, if any.
        With `clock`, it leaves out most rows that have no event beyond that version vector.
        """
        try:
            blocks = None if ROWS in self._databases else self._blocks(ROWS)
            if blocks is None:
                return start
            blocks.set_range(start, stop)
            while rows := blocks.rows(most, READ_BYTES_MAX, PREFIX + STEM, clock=clock):
                yield rows
            return blocks.key() or None
        except lmdb.Error as error:
            raise unreadable(self._owner.path, error) from error

    def listing(self, start: bytes, stop: bytes, most: int, size: int) -> Entries:
        """Like the first list of `plain_rows`, but with packed records, and limited to about `size` bytes."""
        try:
            blocks = self._blocks(ROWS)
            if blocks is None or not blocks.set_range(start, stop):
                return Entries()
            return blocks.rows(most, size, PREFIX + STEM, packed=True)
        except lmdb.Error as error:
            raise unreadable(self._owner.path, error) from error

    def _blocks(self, database: str) -> BlockCursor | None:
        handle = self._databases.get(PACKED.get(database, ""))
        if handle is None:
            return None
        closed = self._closed, self._owner.closed
        fault, correct = partial(_block_fault, self._owner, closed), self._owner.corrections[database].correct
        return BlockCursor(self._txn.cursor(handle), closed, fault, correct)

    def close(self) -> None:
        if not self._closed[0]:
            self._closed[0] = 1
            if not self._owner.forked():  # a child would clear the parent's slot in LMDB's reader table
                self._txn.abort()
                self._owner.snapshot_closed()


def _block_fault(owner: LmdbMap, closed: tuple[bytearray, ...], problem: str) -> Exception:
    return cast("Exception", lmdb.Error(problem) if any(map(any, closed)) else owner.bad_block(problem))
