"""The pages of a large delta to or from an edge node, staged on disk so that its transfer can resume.

A full copy is staged as an ordinary snapshot (`sender` is ""), which `SnapshotInstaller` ends. The pages of a delta go
into a hidden bucket named "<bucket>\\0<sender>", so several senders can each have one, and none is taken for a
snapshot. A row of a later page replaces the staged row with the same key.

The hidden bucket's `staged` dict has the transfer's position as `cursor`: four version vectors by actor id, and a key.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import takewhile

from crdtsync.clocks.vector import Clock
from crdtsync.errors import BadTransfer, RowDamaged
from crdtsync.kernels import Entries
from crdtsync.rows.packed import ApplyResult
from crdtsync.storage.bucket import Bucket
from crdtsync.storage.core import Core
from crdtsync.storage.sync.delta_apply import DeltaApplier
from crdtsync.storage.sync.hand_backs import AFTER_PREFIX
from crdtsync.storage.sync.packing import Packer
from crdtsync.storage.sync.snapshot_install import SnapshotInstaller
from crdtsync.storage.sync.snapshot_staging import BEGINNING, SENDER, SnapshotStaging
from crdtsync.storage.sync.validate import NOTHING, ValidatedChunk, check_clock
from crdtsync.storage.table.encoding import flat, unflat

Cursor = tuple[Clock, Clock, Clock, Clock, bytes]  # see replication/edge/receiver.py


class PageSpool:
    """The methods that change something raise BadTransfer, DiskFull, JournalFailed and RowDamaged."""

    def __init__(
        self, core: Core, packer: Packer, applier: DeltaApplier, staging: SnapshotStaging, installer: SnapshotInstaller
    ) -> None:
        self._core, self._packer, self._applier = core, packer, applier
        self._staging, self._installer = staging, installer

    def names(self) -> list[tuple[str, str]]:
        """Return (bucket, sender) of every staged delta."""
        parts = (name.partition(SENDER) for name in self._staging.names())
        return [(bucket, sender) for bucket, _, sender in parts if sender]

    def cursor(self, bucket: str, sender: str) -> Cursor | None:
        """Return the position that was given with the last page, or None if no transfer has begun."""
        hidden = self._staging.hidden(_name(bucket, sender))
        if hidden is None or hidden.staged is None or "cursor" not in hidden.staged:
            return None
        base, origin, since, upto, after = hidden.staged["cursor"]
        return unflat(base), unflat(origin), unflat(since), unflat(upto), after

    def add(self, bucket: str, sender: str, staged: ValidatedChunk | None, cursor: Cursor) -> None:
        """Stage a page, and then record the position after it."""
        core, staging, name = self._core, self._staging, _name(bucket, sender)
        base, origin, since, upto, after = cursor
        if self.cursor(bucket, sender) is None:
            staging.drop(name)  # it may have rows of another transfer
        t0, resume = staging.progress(name) or ({} if sender else upto or since, BEGINNING)
        staging.add(name, t0, staged, resume)
        with core.lock, core.errors:
            hidden = staging.hidden(name)
            assert hidden is not None and hidden.staged is not None
            state = hidden.staged | {"cursor": [flat(base), flat(origin), flat(since), flat(upto), after]}
            if not sender and not after:
                core.add_actors(core.actors.unknown(since))
                state |= {"t0": flat(core.actors.to_indexes(since)), "resume": b""}
            staging.put_state(hidden, state)

    def system_rows(self, bucket: str, sender: str) -> list[ValidatedChunk]:
        """Return chunks that include all staged system rows and hand-backs, which sort first."""
        hidden = self._staging.hidden(_name(bucket, sender))
        chunks = () if hidden is None else self._chunks(bucket, hidden)
        try:
            return list(takewhile(lambda chunk: chunk.first < AFTER_PREFIX, chunks))
        except RowDamaged:  # nothing repairs a staged row, so the transfer has to start again
            self.drop(bucket, sender)
            raise

    def drop(self, bucket: str, sender: str) -> None:
        """Discard the staged pages."""
        self._staging.drop(_name(bucket, sender))

    def apply(
        self, bucket: str, sender: str, staged: Sequence[ValidatedChunk], target: Clock, floor: Clock, stamp_floor: int
    ) -> ApplyResult:
        """Atomically join a staged delta and its last chunks `staged` into the bucket, and discard the pages.

        They are also discarded after BadTransfer, which means that the sender has lost events since it sent them.
        """
        name = _name(bucket, sender)
        try:
            for chunk in staged:
                self._staging.add(name, {}, chunk, BEGINNING)
            hidden = self._staging.hidden(name)
            assert hidden is not None
            chunks = self._in_memory(bucket, hidden)
            if chunks is None:
                applied = self._install(bucket, hidden, target, floor, stamp_floor)
            else:
                applied = self._applier.apply(bucket, chunks, target, floor, stamp_floor)
        except (BadTransfer, RowDamaged):
            self._staging.drop(name)
            raise
        self._staging.drop(name)
        return applied

    def _in_memory(self, bucket: str, hidden: Bucket) -> list[ValidatedChunk] | None:
        """Return the staged rows, or None if they exceed `transfer_bytes_max`."""
        chunks: list[ValidatedChunk] = []
        size = 0
        for chunk in self._chunks(bucket, hidden):
            chunks.append(chunk)
            size += chunk.part.size()
            if size > self._core.config.transfer_bytes_max:
                return None
        return chunks

    def _install(self, bucket: str, hidden: Bucket, target: Clock, floor: Clock, stamp_floor: int) -> ApplyResult:
        """Install the rows like a snapshot, which keeps every live row that it has no key for."""
        self._staging.drop(bucket)
        try:
            check_clock(target, "delta's version vector")
            self._staging.forget_origin(self._staging.begin(bucket, target, NOTHING))
            for chunk in self._chunks(bucket, hidden):
                self._staging.add(bucket, target, chunk, BEGINNING)
        except BaseException:
            self._staging.drop(bucket)
            raise
        return self._installer.finish(bucket, [], target, floor, stamp_floor)

    def _chunks(self, bucket: str, hidden: Bucket) -> Iterator[ValidatedChunk]:
        core = self._core
        start: bytes | None = b""
        while start is not None:
            rows, start = hidden.scan_page(b"", start, core.slice_rows)
            for packed in self._packer.chunks(Entries(rows)):
                yield self._applier.decode(bucket, packed)
            core.let_others_in()


def _name(bucket: str, sender: str) -> str:
    return bucket + SENDER + sender if sender else bucket
