"""The store of one replica: opening it, assembling its parts, and closing it."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from random import SystemRandom
from typing import Any, TypeVar

from crdtsync.clocks.vector import join
from crdtsync.config import Config
from crdtsync.errors import ConfigError, DiskFull
from crdtsync.kernels import wall_ms
from crdtsync.storage.backup.merge import BackupMerger
from crdtsync.storage.backup.restore import BackupLoader
from crdtsync.storage.backup.snapshot import BackupSource
from crdtsync.storage.catalog import Catalog
from crdtsync.storage.checkpointer import Checkpointer
from crdtsync.storage.compaction import Compacted, Compactor
from crdtsync.storage.core import SLICE_ROWS, Core, Random
from crdtsync.storage.directory import Directory
from crdtsync.storage.error_counter import log
from crdtsync.storage.fold import Folder
from crdtsync.storage.gc import GarbageCollector
from crdtsync.storage.holdings import Holdings
from crdtsync.storage.identity import Identity
from crdtsync.storage.integrity import clean_shutdown
from crdtsync.storage.integrity.format_1 import find_misplaced_row
from crdtsync.storage.integrity.repair import RowRepair
from crdtsync.storage.integrity.salvage import salvage
from crdtsync.storage.recovery import DROPPED_END, Recovery
from crdtsync.storage.retirements import Retirements
from crdtsync.storage.sync.delta_apply import DeltaApplier
from crdtsync.storage.sync.delta_reader import DeltaReader
from crdtsync.storage.sync.leftovers import Leftovers
from crdtsync.storage.sync.lww_rebase import LwwRebase
from crdtsync.storage.sync.packing import Packer
from crdtsync.storage.sync.page_spool import PageSpool
from crdtsync.storage.sync.replay import Replay
from crdtsync.storage.sync.resync import Resync
from crdtsync.storage.sync.snapshot_install import SnapshotInstaller
from crdtsync.storage.sync.snapshot_staging import SnapshotStaging
from crdtsync.storage.table.kv import MemoryMap, OrderedMap
from crdtsync.storage.table.lmdb_copy import clean_up
from crdtsync.storage.table.lmdb_kv import LmdbMap
from crdtsync.storage.traces import Traces
from crdtsync.storage.txn import Txn
from crdtsync.storage.util.sidefile import SideFile
from crdtsync.storage.wal.disk import Disk, MemoryDisk
from crdtsync.storage.wal.journal import Journal, mend, remove_empty
from crdtsync.storage.wal.mmap_disk import open_disk
from crdtsync.storage.wal.replay import ReplayResult
from crdtsync.storage.writes import LocalWrites
from crdtsync.support.portable.allocators import malloc_trim

Path = str | os.PathLike[str]
T = TypeVar("T")


class Store:
    """The data of one replica. Thread-safe. Implements `replication.store_protocol.ReplicaStore`."""

    def __init__(self, core: Core, directory: Directory | None, file: LmdbMap | None = None) -> None:
        """Recover the state, build the parts, and make the new incarnation durable. Use `open` instead."""
        self.core, self._directory = core, directory
        self.config, self.lock, self.counters, self.wal = core.config, core.lock, core.counters, core.wal
        self.hybrid = core.hybrid
        self.buckets = catalog = Catalog(core)
        recovery = Recovery(core, catalog)
        ending = recovery.run()
        self.node = core.node = _node_name(core)
        self._dropped_ends = [name for name in core.disk.list() if name.endswith(DROPPED_END)]

        self.identity = identity = Identity(core)
        self.checkpointer = checkpointer = Checkpointer(core, recovery.saved_actors, recovery.old_requests)
        self.writes = writes = LocalWrites(core, catalog, identity, checkpointer)
        self.gc = GarbageCollector(core, catalog)
        self.compactor = Compactor(core, file)

        self.packer = packer = Packer(core.actors, core.config)
        self.deltas = DeltaReader(core, catalog, packer)
        self.traces = Traces(core, identity)
        self.leftovers = Leftovers(core, writes, self.traces)
        self.applier = applier = DeltaApplier(core, catalog, identity, self.leftovers)
        self.staging = staging = SnapshotStaging(core, catalog, identity, applier, checkpointer)
        self.resync = Resync(core, staging, packer)
        self.replay = replay = Replay(core, catalog, identity, staging)
        self.installer = SnapshotInstaller(core, catalog, applier, checkpointer, staging, self.resync, replay, writes)
        self.spool = PageSpool(core, packer, applier, staging, self.installer)
        self.rebase = LwwRebase(core, writes)
        self.holdings = Holdings(core, catalog)
        self.repair = RowRepair(core, applier, packer)
        self.retirements = Retirements(core, catalog, applier)
        self.folds = Folder(core, catalog, self.retirements)

        self.backups = BackupSource(core, checkpointer)
        self.loader = BackupLoader(core, catalog, applier, checkpointer)
        self.merger = BackupMerger(core, catalog, identity, applier, self.resync)
        self._begin_incarnation(ending, recovery)

    @classmethod
    def open(
        cls,
        path: Path | None,
        config: Config,
        *,
        disk: Disk | None = None,
        maps: Callable[[], OrderedMap] | None = None,
        random: Random | None = None,
        now_ms: Callable[[], int] | None = None,
        slice_rows: int = SLICE_ROWS,
    ) -> Store:
        """Open or create the store in a directory, or in memory if `path` is None.

        The keyword arguments replace the disk, the row table, randomness, time and the size of a slice, for tests
        and the simulator.

        Raises StoreInUse, StoreUnavailable, ForeignDirectory, UnsupportedFormat, StoreDamaged, DiskFull, ConfigError.
        """
        directory = Directory(path) if path is not None else None
        table: OrderedMap | None = None
        counters: Mapping[str, int] = {}
        try:
            if directory is not None:
                is_each = config.durability == "each"
                disk = disk or open_disk(directory.journal, config.journal_mapped, is_each, directory.check)
                table, counters = (maps(), {}) if maps else _open_table(directory, config)
            else:
                disk, table = disk or MemoryDisk(), maps() if maps else MemoryMap()
            core = Core(config, disk, table, random or SystemRandom(), now_ms or wall_ms, slice_rows)
            core.counters.update(counters)
            if isinstance(table, LmdbMap):
                table.counters, table.turns = core.counters, core.turns
            return cls(core, directory, table if isinstance(table, LmdbMap) else None)
        except BaseException:
            if table is not None:
                table.close()
            if directory is not None:
                directory.close()
            raise

    def _begin_incarnation(self, ending: ReplayResult, recovery: Recovery) -> None:
        """Open the WAL and checkpoint the new incarnation number, before anything is written under it.

        On a full disk the store opens as one that has been running there: it logs into what is left of its segment.
        """
        core = self.core
        core.start = max(core.start + 1, core.now_ms())
        remove_empty(core.disk, recovery.position.segment)
        is_mended = self._open_wal(ending, recovery.has_logged_start)
        try:
            if core.counters["tables_verified"]:
                self.repair.verify_rows()
            for bucket in core.numbered.values():
                bucket.load_indexes()
            core.meta_dirty = True
            try:
                self.checkpoint()
            except DiskFull:
                if not is_mended:
                    mend(core.disk, ending)
                self._begin_without_checkpoint(ending.position.record - 1)
            self.installer.finish_interrupted()
        except BaseException:
            self.wal.abandon()
            core.renew_reader()
            raise
        text = "%s: store opened, incarnation %d, %d WAL records replayed"
        log.info(text, core.node, core.start, ending.records, extra={"node": core.node})

    def _open_wal(self, ending: ReplayResult, was_full: bool) -> bool:
        """Begin a new segment, or mend the last one and return True."""
        core, at = self.core, ending.position
        journal = partial(Journal, core.disk, core.store_id, core.config.segment_bytes)
        # Starts that each began a segment would use up the room that the checkpoint is waiting for.
        if not was_full or ending.damaged or not ending.ends:
            synced = min(ending.synced, at.record - 1)  # replayed records may be in the page cache only
            with suppress(DiskFull):
                number = max(ending.last_segment, at.segment) + 1
                self.wal.open(journal(number, at.record, at.seed, synced, core.appended))
                return False
        end = mend(core.disk, ending)
        self.wal.open(journal(end.segment, at.record, at.seed, at.record - 1, core.appended, end.offset))
        return True

    def _begin_without_checkpoint(self, replayed: int) -> None:
        """Note that the replayed records are durable, and log the incarnation number."""
        core = self.core
        self.wal.journal.mark_checkpointed(replayed)
        for bucket in core.named.values():
            bucket.synced = join(bucket.synced, bucket.clock)
        with suppress(DiskFull):  # peers correct a number that is too low, as for an old copy of the directory
            self.identity.raise_start(core.start)

    def transact(self, bucket: str, ops: Callable[[Txn], T], wait: bool = True) -> T:
        """Run `ops` on a bucket atomically; see `LocalWrites.transact`."""
        return self.writes.transact(bucket, ops, wait)

    def side_file(self, name: str, shape: type[dict[str, T]]) -> SideFile[str, T]:
        """Return a small table that is kept beside the write-ahead log."""
        return SideFile(self.core.disk, name, shape, self.counters)

    def is_displaced(self) -> bool:
        """Return whether the store's directory has been moved, emptied or replaced. Its path is off limits then."""
        return self._directory is not None and self._directory.is_displaced()

    def check_path(self) -> None:
        """Raise FileNotFoundError if the store `is_displaced`. Call it before using any path in the directory."""
        if self._directory is not None:
            self._directory.check()

    def dropped_ends(self) -> list[str]:
        """Return the files that hold a corrupt end of the WAL, until the operator deletes them."""
        if self._dropped_ends:
            with suppress(OSError):
                self._dropped_ends = sorted(set(self._dropped_ends).intersection(self.core.disk.list()))
        return self._dropped_ends

    def flush(self) -> None:
        """Make all writes so far durable. Raises JournalFailed, Closed, Forked."""
        self.wal.flush()

    def checkpoint(self) -> bool:
        """Bring the row table up to date; see `Checkpointer.checkpoint`."""
        return self.checkpointer.checkpoint()

    def compact(self) -> Compacted:
        """Purge, and shrink the row table's file; see `Compactor.compact`."""
        self._purge()
        return self.compactor.compact()

    def _purge(self) -> None:
        """Checkpoint until neither the WAL nor the row table has a deleted value, or anything of a dropped bucket."""
        core = self.core
        self.wal.check_usable()
        # Without room for a segment there is none for a compaction either, whose error says how much is needed.
        with core.lock, suppress(DiskFull):
            if not self.wal.failure():
                self.wal.journal.roll()
                self.wal.sync_under_lock()
                core.meta_dirty = True
        self.checkpoint()
        while self.holdings.has_remains():
            self.checkpoint()

    def maintain(self) -> None:
        """Release stale table readers and expired request ids, and compact if it is due. Call about once a minute."""
        core = self.core
        self.wal.check_usable()
        with core.lock:
            core.renew_reader()
            core.requests.trim(core.now_ms())
            core.table.maintain()
        self.trim_memory()
        core.readers.expire_backups()
        self.compactor.maintain()

    def trim_memory(self) -> None:
        """Return the memory that large checkpoints left behind to the system. Raises Closed, Forked, StoreDamaged."""
        core = self.core
        self.wal.check_usable()
        with core.lock, core.errors:
            if not core.table.has_excess_memory():
                return
            core.renew_reader()
            core.table.trim_memory()
        malloc_trim()

    def close(self) -> None:
        """Checkpoint and release everything. If the checkpoint fails, the WAL keeps the data. Idempotent."""
        core = self.core
        if core.writer.is_forked:  # the files are the parent's
            return
        with core.lock:
            if not self.wal.is_open:
                return
        self.compactor.stop()
        clean = True
        try:
            self.identity.save_side_files()
            if self.holdings.has_dropped:  # a compaction of the closed store touches neither the WAL nor any row
                self._purge()
            self.checkpoint()
        except Exception as error:  # even out of memory: the caller needs the directory unlocked
            clean = False
            log.error("%s: closing without a last checkpoint: %s", self.node, error)
        with core.lock:
            while core.writer.syncing or self.checkpointer.running:
                core.changed.wait()
            self.wal.close(clean, self.node)
            self._release(clean)
            core.changed.notify_all()

    def abandon(self) -> None:
        """Release everything without writing, which leaves what `kill -9` would. For tests of recovery."""
        self.compactor.stop()
        with self.core.lock:
            if self.wal.is_open:
                self.wal.abandon()
                self._release(clean=False)

    def replace_lock(self, lock: Any) -> None:
        """Install another lock in a forked child, where a thread of the parent may have held the old one."""
        self.lock = self.core.lock = self.wal.lock = lock

    def _release(self, clean: bool) -> None:
        core = self.core
        core.renew_reader()
        core.table_closed = True
        core.readers.close_backups()
        core.table.close()
        if self._directory is not None:
            if clean and isinstance(core.table, LmdbMap) and not self.is_displaced():
                clean_shutdown.mark_closed(self._directory.table)
            self._directory.close()

    def stats(self) -> dict[str, Any]:
        """Return the storage figures of `status()`. Raises Closed."""
        core, wal, checkpointer = self.core, self.wal, self.checkpointer
        try:
            free = core.disk.free()
        except OSError:  # the directory or its file system is gone
            free = 0
        with core.lock:
            wal.check_usable()
            buckets = list(core.named.values())
            return {
                "node": core.node,
                "start": core.start,
                "buckets": len(buckets),
                "actors": len(core.actors.ids),
                "rows": sum(bucket.rows for bucket in buckets),
                "dead_rows": sum(bucket.dead for bucket in buckets),
                "dirty_rows": sum(bucket.active.row_count() for bucket in buckets),
                "dirty_bytes": core.dirty,
                "cache_bytes": sum(bucket.cache.size for bucket in buckets),
                "damaged_rows": sum(len(bucket.damaged) for bucket in buckets),
                "table_bytes": core.table.used(),
                "table_free_bytes": self.compactor.free_bytes(),
                "compacting": self.compactor.running,
                "last_record": wal.last_record,
                "synced_record": wal.synced_record,
                "unsynced_bytes": wal.unsynced_bytes(),
                "checkpoints": core.counters["checkpoints"],
                "checkpoint_seconds": checkpointer.times.last,
                "checkpoint_times": checkpointer.times.shown(),
                "checkpoint_error": "" if checkpointer.error is None else checkpointer.error.message,
                "sync_times": wal.sync_times.shown(),
                "journal_segments": wal.journal.segments(),
                "journal_bytes": wal.journal.segments() * core.config.segment_bytes,
                "journal_written": wal.journal.written(),
                "journal_error": wal.failure(),
                "disk_free_bytes": free,
                "conflicts": core.counters["conflicts"],
                "requests": len(core.requests),
                "request_bytes": core.requests.bytes,
                "request_age": core.requests.age(core.now_ms()),
            }


def _node_name(core: Core) -> str:
    """Return the configured, stored or a random name. It cannot change once the store belongs to a cluster."""
    wanted = core.config.name
    if core.node and wanted and wanted != core.node and core.cluster_id:
        raise ConfigError(
            f"name is {wanted!r}, but the directory belongs to node {core.node!r}.",
            hint="Leave name out, use the certificate of that node, or start the new node from an empty directory.",
        )
    return wanted or core.node or f"node-{core.random.getrandbits(32):08x}"


def _open_table(directory: Directory, config: Config) -> tuple[LmdbMap, dict[str, int]]:
    """Open the row table, verified as `verify_on_open` says and salvaged if `accept_damage` allows.

    Also return the counters that this produced. Raises StoreDamaged, DiskFull.
    """
    clean_up(path := directory.table)
    verified, problem = clean_shutdown.find_problem(path, config.verify_on_open)
    problem = problem or find_misplaced_row(path)
    if problem and not config.accept_damage:
        raise clean_shutdown.refuse(path, problem)
    counters: dict[str, int] = {}
    if problem:
        log.error("%s is corrupt: %s.", path, problem)
        directory.check()
        counters = {"tables_salvaged": 1, "rows_forgotten": salvage(path).forgotten}
    counters["tables_verified"] = int(verified or bool(problem))
    table = LmdbMap(path, config.map_bytes, upgrade=True, check_path=directory.check)
    clean_shutdown.mark_open(path, verified)
    return table, counters
