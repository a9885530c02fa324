"""Writes a backup: turns a snapshot of an open store into a byte stream, and that stream into a file.

Only one chunk is in memory at a time, and writes to the store continue meanwhile. See storage/backup/snapshot.py for
the cost of holding a snapshot.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from collections.abc import Callable, Generator, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from crdtsync.backup import content, framing
from crdtsync.backup.chain import lineage
from crdtsync.backup.content import Header, Section, Summary, flat
from crdtsync.backup.reader import read_summary
from crdtsync.clocks.vector import Clock, covers
from crdtsync.encryption import Keys, encrypting
from crdtsync.errors import BackupMismatch, CannotDecrypt, CrdtsyncError, FileThere, MembershipMisuse, StartingOver
from crdtsync.kernels import CELL, Entries, row_kind, row_log_dots
from crdtsync.membership.leases import FILE as LEASES
from crdtsync.membership.leases import LEASE_DEFAULT, Lease
from crdtsync.rows.keys import after_object, object_prefix
from crdtsync.rows.packed import PackedRows, Row
from crdtsync.storage.backup.snapshot import SnapshotBucket
from crdtsync.storage.store import Store
from crdtsync.storage.util import atomic_file
from crdtsync.version import __version__

Clocks = dict[str, Clock]  # bucket -> {actor id: seq}
Progress = Callable[[int, int | None], None]  # called with the rows read so far, and the total if known


class Since(NamedTuple):
    """The base of an incremental backup: version vectors by bucket, and the parent backup's id ("" if unknown)."""

    clocks: Clocks
    parent: str = ""


class Stream(Iterator[bytes]):
    """An iterator over the bytes of one backup, taken from the store's state when the stream was created.

    `summary` is set once the iterator is exhausted. `close`, or leaving a `with` block, aborts it. Not thread-safe.
    """

    def __init__(
        self, store: Store, token: Callable[[Clocks], str], since: Since | None = None, holds: tuple[str, ...] = ()
    ) -> None:
        """Take a snapshot of `store`, which must belong to a cluster. `token` encodes version vectors as a token.

        Raises BackupMismatch if the store lacks events of `since`, StartingOver, MembershipMisuse, and the errors of
        `Store.cut`.
        """
        self._store, self._cut = store, store.backups.snapshot()
        try:
            self._check_bootstrapped()
            self.sections = self._contents(since)
            self._header = self._make_header(token, since, holds)
        except BaseException:
            self._cut.close()
            raise
        self._framer = framing.RecordWriter()
        self.rows = self.kept = self.rows_read = 0
        self.summary: Summary | None = None
        self._pieces = self._generate()

    def _check_bootstrapped(self) -> None:
        """Reject a node that is joining or in a full resync: it holds only some of the buckets."""
        state = next((record.state for record in self._cut.members if record.node == self._store.node), "member")
        if state == "evicted":
            raise StartingOver("The node is doing a full resync and has no state of its own to back up.")
        if state == "joining":
            raise MembershipMisuse("The node has not finished joining its cluster.", hint="Back up a member.")

    def _contents(self, since: Since | None) -> list[Section]:
        clocks: dict[str, Clock] = {} if since is None else {name: c for name, c in since.clocks.items() if c}
        held = {bucket.name: bucket.clock for bucket in self._cut.buckets}
        for name, clock in clocks.items():
            if not covers(held.get(name, {}), clock):
                raise BackupMismatch(
                    f"Bucket {name!r} lacks events that the parent backup contains.",
                    hint="Make a full backup, or back up a node that has caught up with it.",
                )
        return [_section(bucket, clocks.get(bucket.name, {}), since is not None) for bucket in self._cut.buckets]

    def _make_header(self, token: Callable[[Clocks], str], since: Since | None, holds: tuple[str, ...]) -> Header:
        store = self._store
        return Header(
            id=secrets.token_hex(16),
            created=store.core.now_ms(),
            cluster=store.identity.cluster(),
            node=store.node,
            members=[(record.node, record.state, record.address) for record in self._cut.members],
            token=token({bucket.name: bucket.clock for bucket in self._cut.buckets}),
            parent="" if since is None else since.parent,
            settings=store.config.cluster,
            actors_max=store.config.actors_per_part_max,
            version=__version__,
            holds=holds,
            edge_lease_ms=self._edge_lease_ms(),
        )

    def _edge_lease_ms(self) -> int:
        """Return the longest lease here, or the default one if only other servers have had edge nodes that wrote."""
        store = self._store
        leases = store.side_file(LEASES, dict[str, Lease]).read()
        others = set(store.identity.writers.names.copy().values()) - {store.node, *store.identity.members()}
        default = int(LEASE_DEFAULT * 1000) if others else 0
        return max((lease.length_ms for lease in leases.values()), default=default)

    @property
    def total(self) -> int | None:
        """The number of rows that will be read, or None if that depends on the event log."""
        full = all(section.kept or not section.flat_base for section in self.sections)
        return sum(section.rows for section in self.sections) if full else None

    # -- producing records

    def __next__(self) -> bytes:
        return next(self._pieces)

    def _generate(self) -> Generator[bytes, None, None]:
        with contextlib.closing(self._cut), self._store.core.errors:
            framer = self._framer
            yield framing.MAGIC + framer.record(framing.HEADER, content.encode(self._header))
            yield framer.record(framing.CONTENTS, content.encode(self.sections))
            for number, bucket in enumerate(self._cut.buckets):
                yield from self._bucket(number, bucket)
            end = content.EndRecord(framer.records, self.rows, self.kept, framer.digest())
            yield framer.record(framing.END, content.encode(end))
            self.summary = self._summarize()
            self._store.counters["backups_made"] += 1

    def _bucket(self, number: int, bucket: SnapshotBucket) -> Iterator[bytes]:
        section = self.sections[number]
        if section.kept:
            yield from self._key_ranges(number, bucket, section.base)
            return
        rows = self._cut.rows_beyond(bucket, section.base) if section.flat_base else self._cut.rows(bucket)
        part: list[Row] = []
        size = 0
        for row in rows:
            part.append(row)
            size += len(row[0]) + len(row[1])
            if size >= self._store.config.part_bytes:
                yield from self._rows(number, part)
                part, size = [], 0
        yield from self._rows(number, part)

    def _key_ranges(self, number: int, bucket: SnapshotBucket, base: Clock) -> Iterator[bytes]:
        """Yield changed rows and kept keys, range by range in key order. A range never splits a counter's cells."""
        known = self._store.core.actors.to_indexes(base)
        rows: list[Row] = []
        kept: list[bytes] = []
        size, until = 0, b""
        for row in self._cut.rows(bucket):
            if size >= self._store.config.part_bytes and row[0] >= until:
                yield from self._key_range(number, rows, kept, until)
                rows, kept, size = [], [], 0
            key, image = row
            beyond = any(seq > known.get(actor, 0) for actor, seq in row_log_dots(image))
            if beyond:
                rows.append(row)
                size += len(key) + len(image)
            else:
                kept.append(key)
                size += len(key)
            until = after_object(object_prefix(key)) if row_kind(image) == CELL else key + b"\0"
        yield from self._key_range(number, rows, kept, b"")

    def _key_range(self, number: int, rows: list[Row], kept: list[bytes], until: bytes) -> Iterator[bytes]:
        yield from self._rows(number, rows)
        keys = self._store.packer.pack_keys(kept)
        self.kept += keys.count
        self.rows_read += keys.count
        record = content.KeptRecord(number, until, list(keys.actors), keys.count, keys.keys)
        yield self._framer.record(framing.KEPT, content.encode(record))

    def _rows(self, number: int, rows: list[Row]) -> Iterator[bytes]:
        for part in self._store.packer.chunks(Entries(rows)):
            self.rows += part.count
            self.rows_read += part.count
            yield self._framer.record(framing.ROWS, content.encode(_rows_record(number, part)))

    def _summarize(self) -> Summary:
        header = self._header
        return Summary(
            id=header.id, parent=header.parent, cluster=header.cluster, node=header.node, created=header.created,
            token=header.token, incremental=any(section.flat_base for section in self.sections),
            buckets=len(self.sections), rows=self.rows, kept=self.kept, bytes=self._framer.bytes, holds=header.holds,
        )  # fmt: skip

    # -- closing

    def close(self) -> None:
        """Release the snapshot, aborting the backup if it is incomplete. Idempotent."""
        self._pieces.close()
        self._cut.close()

    def __enter__(self) -> Stream:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


def _section(bucket: SnapshotBucket, base: Clock, follows: bool) -> Section:
    """Build a bucket's section. `follows` is true for an incremental backup, even if this bucket's `base` is empty."""
    # A row that was live at `base`, or that an intermediate backup holds, can be missing only if its removal is newer
    # than `base` and the tombstone has been garbage-collected here.
    gone = follows and not covers(base, bucket.floor)
    digest = None if bucket.digest is None else bucket.digest.to_bytes(16, "big")
    return Section(
        bucket.name, flat(base), flat(bucket.clock), flat(bucket.floor), bucket.stamp_floor, digest, bucket.rows, gone
    )


def _rows_record(number: int, part: PackedRows) -> content.RowsRecord:
    return content.RowsRecord(number, list(part.actors), part.count, part.keys, part.images)


def write_file(
    stream: Stream,
    path: str | os.PathLike[str],
    force: bool,
    progress: Progress | None,
    check: Callable[[Path], None] = lambda partial: None,
    to: Keys = (),
) -> Summary:
    """Write a backup stream to `path` with `write_pieces`. Also raises any error from reading the snapshot."""

    def with_progress() -> Iterator[bytes]:
        for piece in stream:
            yield piece
            if progress is not None:
                progress(stream.rows_read, stream.total)

    write_pieces(with_progress(), path, force, check, to)
    assert stream.summary is not None, "the stream has been read to its end"
    return msgspec.structs.replace(stream.summary, bytes=os.stat(path).st_size) if to else stream.summary


def write_pieces(
    pieces: Iterable[bytes],
    path: str | os.PathLike[str],
    force: bool,
    check: Callable[[Path], None] = lambda partial: None,
    to: Keys = (),
) -> None:
    """Write `pieces` to `path` atomically and durably, encrypted `to` these recipients if there are any.

    `check` is called with the complete file under its temporary name, and may reject it by raising. Raises FileThere
    (unless `force` is set), DiskFull, OSError.
    """

    def write(file: BinaryIO) -> None:
        with encrypting(file, to) as plain:
            plain.writelines(pieces)

    target = Path(path)
    check_free(target, force)
    atomic_file.write_atomically(target, force, write, check)


def check_free(target: Path, force: bool, since: str | os.PathLike[str] | None = None, keys: Keys = ()) -> None:
    """Raise FileThere if `target` exists and must not be overwritten.

    `since` is the parent of the new backup, as a path or (if a str) a token. Even `force` does not overwrite it or its
    ancestors, because the new backup could not be restored without them. Raises BackupDamaged, UnsupportedFormat,
    OSError if the file `since` is not a readable backup.
    """
    atomic_file.check_free(target, force)
    if not since or not target.exists():
        return
    try:
        replaced = read_summary(target, keys).id
    except CannotDecrypt:
        text = f"{target} is encrypted, and may be a backup that the new one has to build on."
        raise FileThere(text, hint="Choose another path, or pass --identity.") from None
    except CrdtsyncError:  # not a restorable backup
        return
    folders = {target.parent, *(() if isinstance(since, str) else (Path(since).parent,))}
    if replaced in lineage(since, folders, keys):
        raise FileThere(f"{target} is a backup that the new one has to build on.", hint="Choose another path.")
