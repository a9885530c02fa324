"""Restores a chain of backups into an empty directory.

The new store takes only the rows and version vectors of the last backup. It gets its own name, store id and, with its
first write, actor. So no dot is ever reused, whatever happened to the source node.

By default the store belongs to the backup's cluster as a joining node. It neither writes nor garbage-collects until a
member admits it (`join=`). If it turns out to be behind the cluster's GC horizon, it does a full resync, so deleted
rows do not come back. With `new_cluster` it is the first member of a new cluster, and the old cluster refuses to talk
to it. There is no third option: a store that wrote and garbage-collected on its own, and later met its old cluster
under the same id, would have dropped tombstones that no other node has seen. The old cluster's edge nodes do move to
the new one, and hand back what the backup lacks.

The store is built in a staging directory inside the target and moved into place at the end, the marker file last. Until
then the target is not a store, so a crash leaves nothing that can be opened by mistake, and the next restore removes
the leftovers. The lock file is left in place even if the restore fails, because another process may have opened it and
be about to lock it. Other files in the target (a certificate, settings, the backup itself) are not touched.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from pathlib import Path as FilePath

import msgspec

from crdtsync.backup.chain import Chain, Path, as_list
from crdtsync.backup.content import Summary
from crdtsync.backup.reader import Backup, Rows
from crdtsync.backup.workers import chains_of_workers, without_workers_files
from crdtsync.backup.writer import Progress
from crdtsync.config import Config, site_of_bucket
from crdtsync.encryption import Keys
from crdtsync.errors import BackupMismatch, CrdtsyncError, DiskFull, FileThere
from crdtsync.membership import leases
from crdtsync.membership.clusters import restored_id
from crdtsync.membership.placement import partition_patterns
from crdtsync.membership.records import JOINING, MEMBER, MemberRecord
from crdtsync.rows.keys import BUCKET_MAX, check_name
from crdtsync.storage.directory import (
    LOCK,
    MARKER,
    TABLE,
    check_marker,
    check_path,
    contents,
    lock_file,
    make_directory,
)
from crdtsync.storage.filenames import STAGE, is_own
from crdtsync.storage.store import Store
from crdtsync.storage.wal.mmap_disk import chown_to_parent, full_disk, sync_directory


class Restored(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a restore."""

    node: str  # name of the restored node
    cluster: int  # id of the cluster that it belongs to
    rows: int
    backup: Summary  # the last of the chain
    members: list[str]  # addresses of the cluster's members when the backup was made
    spokes: list[str] = []  # names of the members that had no address
    sites: list[str] = []  # names of the hub's invited sites whose buckets it has


def restore(
    paths: Path | Sequence[Path],
    directory: Path,
    *,
    name: str = "",
    new_cluster: bool = False,
    force: bool = False,
    progress: Progress | None = None,
    without_workers: bool = False,
    keys: Keys = (),
) -> Restored:
    """Build a store in `directory` from a full backup and the incremental backups that follow it.

    - `paths`: the backup files, in any order.
    - `name`: the node's name; generated if empty.
    - `new_cluster`: make the node the first member of a new cluster. By default it must join the backup's cluster
      (`join=`) before it can write.
    - `force`: replace a closed crdtsync store in `directory`. Nothing else is ever replaced, nor is a store that has
      one of `paths` among its own files. An interruption while the new store is moved into place leaves neither store.
    - `progress`: called with the bytes read and the total bytes of the current file.
    - `without_workers`: leave out the partitions of the node's workers. By default their files must be beside the
      node's, and the new store gets all of it.
    - `keys`: for encrypted files, what `crdtsync.encryption.identities` returns.

    Raises FileThere, BackupMismatch, BackupDamaged, UnsupportedFormat, StoreInUse, ForeignDirectory, InvalidKey,
    CannotDecrypt, DiskFull, OSError.
    """
    if name:
        check_name(name, "A node name", BUCKET_MAX)
    target = check_path(directory)
    with ExitStack() as held:
        chain = Chain(without_workers_files(as_list(paths)), keys)
        workers = [] if without_workers else chains_of_workers(chain)
        make_directory(target)
        fresh = not (target / LOCK).exists()
        held.callback(os.close, lock_file(target / LOCK))
        try:
            _prepare(target, force, chain)
        except CrdtsyncError:
            if fresh and not (target / MARKER).exists():  # not a store, so no other process is about to lock it
                (target / LOCK).unlink(missing_ok=True)
            raise
        held.callback(_drop_stage, target)
        _make_stage(target)
        restored = _build(chain, workers, target / STAGE, name, new_cluster, progress)
        with full_disk(str(target)):
            _install_stage(target / STAGE, target)
    return restored


def _prepare(target: FilePath, force: bool, chain: Chain) -> None:
    """Reject a non-empty target before changing anything, unless it is a store and `force` is set."""
    names = contents(target)
    interrupted = STAGE in names and MARKER not in names  # leftovers of an interrupted restore are not a store
    others = sorted(name for name in names - {STAGE} if not (interrupted and is_own(name)))
    if others and not force:
        hint = FileThere.hint if interrupted or MARKER in names else "Choose an empty directory."
        raise FileThere(f"{target} is not empty: it holds {others[0]!r}.", hint=hint)
    if others and not interrupted:
        check_marker(target)  # raises ForeignDirectory: even `force` replaces only a store
    for backup in chain.backups:
        _check_backup_outside(FilePath(backup.path), target)
    if interrupted:
        _clear(target)
    shutil.rmtree(target / STAGE, ignore_errors=True)


def _check_backup_outside(backup: FilePath, target: FilePath) -> None:
    """Reject a backup that is among the files of the store being replaced, since it would be deleted too."""
    file, place = backup.resolve(), target.resolve()
    if file.is_relative_to(place) and is_own(file.relative_to(place).parts[0]):
        raise FileThere(f"{backup} is among the files of the store in {target}.", hint="Move it elsewhere first.")


def _clear(target: FilePath) -> None:
    """Remove the store's own files from the target, except the staging directory and the lock."""
    for entry in list(os.scandir(target)):
        if entry.name in (STAGE, LOCK) or not is_own(entry.name):
            continue
        if entry.is_dir(follow_symlinks=False):
            shutil.rmtree(entry.path)
        else:
            os.unlink(entry.path)


def _make_stage(target: FilePath) -> None:
    make_directory(target / STAGE)
    chown_to_parent(target / STAGE)  # files created inside then get the same owner


def _drop_stage(target: FilePath) -> None:
    """Remove the staging directory.

    If the target is left with other files but no store, an empty one stays: it marks the restore as interrupted, so
    that those files do not block the next one.
    """
    shutil.rmtree(target / STAGE, ignore_errors=True)
    names = contents(target)
    if names and MARKER not in names:
        _make_stage(target)


def _install_stage(stage: FilePath, target: FilePath) -> None:
    """Move the staged store into place. The marker is removed first and installed last, so no partial store opens."""
    (target / MARKER).unlink(missing_ok=True)
    try:
        sync_directory(target)
        _clear(target)
        for entry in sorted(entry.name for entry in os.scandir(stage)):
            if entry not in (MARKER, LOCK, f"{TABLE}-lock"):
                os.replace(stage / entry, target / entry)
        sync_directory(target)
        os.replace(stage / MARKER, target / MARKER)
    except BaseException:  # without the staging directory, a partial store would look like foreign files
        _clear(target)
        raise
    sync_directory(target)


def _build(
    chain: Chain, workers: list[Chain], stage: FilePath, name: str, new_cluster: bool, progress: Progress | None
) -> Restored:
    header = chain.last.header
    config = msgspec.structs.replace(chain.last.config, name=name, durability="os")
    store = open_loaded(chain, stage, config, progress)
    try:
        for each in workers:
            _load_partitions(store, each, progress)
        assign_cluster(store, header.cluster, new_cluster)
        await_edge_nodes(store, header.edge_lease_ms)
        rows = sum(bucket.count() for bucket in store.core.named.values())
        return Restored(
            node=store.node,
            cluster=store.identity.cluster(),
            rows=rows,
            backup=chain.last.summary(),
            sites=sorted(filter(None, map(site_of_bucket, store.buckets.names()))),
            members=[address for _, state, address in header.members if state == MEMBER and address],
            spokes=[node for node, state, address in header.members if state == MEMBER and not address],
        )
    finally:
        store.close()


def open_loaded(chain: Chain, path: Path, config: Config, progress: Progress | None) -> Store:
    """Create a store in an empty directory and load the chain into it. The store belongs to no cluster yet."""
    store = Store.open(path, config)
    try:
        load_chain(store, chain, progress)
    except BaseException:
        store.close()
        raise
    return store


def load_chain(store: Store, chain: Chain, progress: Progress | None) -> None:
    """Load the chain into an empty store that is not in use."""
    for backup in chain.backups:
        with backup:
            load(store, backup, progress)
    _check_digests(store, chain.last)


def _load_partitions(store: Store, chain: Chain, progress: Progress | None) -> None:
    """Add the partitions in a worker's chain. Its other buckets are those that every member has."""
    names = set(partition_patterns(section.name for section in chain.last.sections)) - set(store.buckets.names())
    for backup in chain.backups:
        with backup:
            load(store, backup, progress, names)
    _check_digests(store, chain.last, names)


def load(store: Store, backup: Backup, progress: Progress | None, only: Collection[str] | None = None) -> None:
    """Apply one backup, or `only` some buckets, to a store that is not in use and already holds the backup's base."""
    sections = backup.sections
    starts = [b""] * len(sections)  # per section, the start of the current key range
    written: set[bytes] = set()  # keys of the rows loaded in the current range
    for part in backup.parts():
        section = sections[part.section]
        if only is not None and section.name not in only:
            continue
        if isinstance(part, Rows):
            keys = store.loader.load_rows(section.name, part.staged, section.clock)
            written.update(keys if section.kept else ())
        else:
            store.loader.load_kept(section.name, starts[part.section], part.until, part.keys, written)
            starts[part.section] = part.until
            written = set()
        if progress is not None:
            progress(backup.offset, backup.bytes)
    for section in sections:
        if only is None or section.name in only:
            store.loader.load_versions(section.name, section.clock, section.floor, section.stamp_floor)


def _check_digests(store: Store, backup: Backup, only: Collection[str] | None = None) -> None:
    """Check that each bucket has the same digest as it had at the source."""
    for section in backup.sections:
        bucket = store.buckets.get(section.name)
        if section.digest is not None and bucket is not None and (only is None or section.name in only):
            digest = bucket.digest().to_bytes(16, "big")
            if digest != section.digest:
                raise BackupMismatch(f"The rows of bucket {section.name!r} do not match the digest in {backup.path}.")


def await_edge_nodes(store: Store, lease_ms: int) -> None:
    """Hold back garbage collection and folds, which would cost the edge nodes the later increments of their cells."""
    file = store.side_file(leases.FILE, dict[str, leases.Lease])
    if lease_ms and not file.write(leases.leases_after_restore(lease_ms)):
        raise DiskFull("The lease for the edge nodes of the backup could not be written.")


def assign_cluster(store: Store, cluster: int, new_cluster: bool) -> None:
    """Make the store a joining node of its old cluster, or the first member of a new one."""
    store.identity.publish(restored_id(cluster, store.core.random.getrandbits(32)) if new_cluster else cluster)
    state = MEMBER if new_cluster else JOINING
    store.identity.put_members([MemberRecord(node=store.node, epoch=1, state=state, start=store.identity.start)])
