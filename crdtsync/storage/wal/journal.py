"""The WAL writer: an append-only chain of records in segments, which protects writes until they are checkpointed.

Not thread-safe. The store's lock guards everything except `SyncPoint.sync`, `make_spare` and `discard`.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Sequence
from contextlib import closing

from crdtsync.errors import DiskFull, EnvironmentFault, JournalFailed
from crdtsync.kernels import JournalState, Signal, WalTail
from crdtsync.storage.wal.disk import Disk, Segment, is_from_signal
from crdtsync.storage.wal.framing import (
    CONTINUED,
    HEADER_SIZE,
    LENGTH,
    MORE,
    RECORD_SIZE,
    SLOTS,
    Position,
    encode_header,
    encode_synced,
    segment_name,
    segment_number,
)
from crdtsync.storage.wal.replay import ReplayResult

log = logging.getLogger("crdtsync.storage")
BURST_SEGMENTS = 2  # full segments that await a checkpoint, from which writes count as a burst
RESERVE_SHARE = 256  # the end of a segment, one part in this many, is kept for `use_reserve`
SPARE = "spare"  # file name of a segment that has no number yet
OUT_OF_MEMORY = "A write is in the WAL, but there was not enough memory to apply it. Reopen the store."


class SyncPoint:
    """The end of the WAL at one moment, with the segments that must be synced to make it durable."""

    def __init__(self, record: int, segments: list[Segment], offset: int) -> None:
        self.record, self.segments, self.offset = record, segments, offset

    def sync(self) -> None:
        """Sync the segments. Runs without the lock. Raises OSError, after which their content is unknown."""
        for segment in self.segments:
            segment.sync()


class Journal(JournalState):
    """The current segment, the spare that will follow it, and the full segments that are still needed."""

    _segment: Segment

    def __init__(
        self,
        disk: Disk,
        store: int,
        segment_bytes: int,
        number: int,
        record: int,
        seed: int,
        synced: int,
        appended: Signal,
        offset: int = 0,
    ) -> None:
        """Start a new segment and sync it. With an `offset`, go on there in the existing one, after `mend`.

        `record` is the number of the next record. `synced` is the last record known to be durable; the ones in between
        become durable with a checkpoint. `append` sets `appended`.

        Raises DiskFull, JournalFailed.
        """
        self._disk, self._store, self._size, self._appended = disk, store, segment_bytes, appended
        usable = segment_bytes - segment_bytes // RESERVE_SHARE
        self._room = min(usable - HEADER_SIZE - RECORD_SIZE, LENGTH)  # largest payload of one record
        self._slot = 0  # the slot of the current segment's header to write next
        self._header_synced = synced  # the synced record number in that header
        self._filled = 0  # bytes of records in this incarnation's earlier segments
        self._torn = False  # an interrupted write may have left bytes after the last record
        self.failed = ""  # why the WAL accepts no more writes; empty while it does
        self.out_of_room = False  # a write was refused for lack of a next segment, and there still is none
        self.ahead = False  # the memtables may lack a record of the WAL, so they must not be checkpointed
        self.tail = WalTail(record, seed, synced)
        self._number = number - 1
        self._spare: Segment | None = None
        self._unsynced: list[Segment] = []  # full segments with records that are not known to be durable
        self._full: list[Segment] = []  # full segments that are synced or retired, until they are released
        if offset:
            self._number, self._segment, self._filled = number, disk.reopen(segment_name(number)), HEADER_SIZE - offset
            self._begin(offset)
        else:
            self._activate()
        self._sync_now()

    def _sync_now(self) -> None:
        try:
            self._segment.sync()
        except OSError as error:
            raise self.fail(error) from error
        self.tail.synced_offset = self.tail.offset

    @property
    def last(self) -> int:
        """Number of the last record appended."""
        return self.tail.next - 1

    @property
    def synced(self) -> int:
        """Number of the last record known to be durable."""
        return self.tail.synced

    def position(self) -> Position:
        """Return the position of the next record. Seals an open run, because data before a position is immutable.

        After a failure the current segment may not be on disk, so the position is the start of the next one.
        """
        tail = self.tail
        tail.seal()
        if self.failed:
            return Position(self._number + 1, 0, tail.next, tail.seed)
        return Position(self._number, tail.offset if tail.synced_offset else 0, tail.next, tail.seed)

    def is_anchored(self) -> bool:
        """Return whether a checkpoint may refer to `position`: its segment is on disk, or losing it loses nothing."""
        return bool(self.failed or self.tail.synced_offset or self.tail.offset == HEADER_SIZE)

    def _append_split(self, payload: bytes) -> int:
        """Do the work of `append` for a payload that is too large for one record."""
        room = self._room
        left = self._segment.size - self.tail.offset - RECORD_SIZE
        first = left if room // 2 <= left < room else room  # filling this segment may save creating another
        pieces = [payload[:first], *(payload[at : at + room] for at in range(first, len(payload), room))]
        if self._disk.free() < (len(pieces) + 1) * self._size:
            raise DiskFull(f"The WAL needs {len(payload):,} bytes; the disk has {self._disk.free():,}.")
        self.prepare()  # a failure here still leaves the WAL usable
        self._append_all(pieces)
        return self.last

    def _append_all(self, pieces: Sequence[bytes]) -> None:
        """Append a group of records that replay applies atomically. Interrupts are deferred until it is complete."""
        tail, count = self.tail, len(pieces)
        first = tail.next
        interrupt: BaseException | None = None
        retried = 0  # the record that has already been retried once
        while tail.next - first < count:
            try:
                while (number := tail.next - first) < count:
                    self._append(pieces[number], (CONTINUED if number else 0) | (MORE if number + 1 < count else 0))
            except Exception as error:
                if not isinstance(error, EnvironmentFault) and retried != tail.next:  # raised by a signal handler
                    interrupt, retried = error, tail.next
                    continue
                if tail.next != first and not self.failed:  # the disk had space, but something else has filled it
                    text = f"a write ended after {tail.next - first} of {count} records: {error}"
                    self.fail(OSError(errno.EIO, text))
                raise
            except BaseException as raised:  # KeyboardInterrupt: raised again once the group is complete
                interrupt = raised
        if interrupt is not None:
            raise interrupt

    def _activate(self) -> None:
        """Turn the spare segment into the current one."""
        try:
            self.prepare()
        except DiskFull:
            self.out_of_room = True
            self._appended.set()  # the flusher keeps trying, because a node that is not ready may get no more writes
            raise
        self.out_of_room = False
        spare = self._spare
        assert spare is not None
        number = self._number + 1
        try:
            if self._torn:  # replay continues into the next segment only if zeros follow the last record
                self._segment.write(self.tail.offset, bytes(min(RECORD_SIZE, self._file_bytes - self.tail.offset)))
                self._torn = False
            spare.write(0, encode_header(number, self.tail.next, self._store, self.tail.seed, self.synced))
        except OSError as error:
            raise self.fail(error) from error
        full = [self._segment] if self._segment is not None else []
        filled = self.tail.offset - HEADER_SIZE if full else 0
        # One assignment, because a signal handler may raise between two calls.
        self._number, self._spare, self._header_synced, self._filled, self._unsynced, self._segment = (
            number, None, self.synced, self._filled + filled, self._unsynced + full, spare,
        )  # fmt: skip
        self._begin(HEADER_SIZE)

    def _begin(self, offset: int) -> None:
        """Write into the current segment from `offset` on. Its `size` becomes the limit that the kernels obey."""
        segment = self._segment
        self._file_bytes = segment.size
        segment.size = max(segment.size - segment.size // RESERVE_SHARE, offset)
        self.tail.begin(segment, offset)

    def use_reserve(self, size: int) -> None:
        """Let the next payload use the segment's reserve. On a full disk, a node needs some to start and to back up."""
        tail, segment, synced_offset = self.tail, self._segment, self.tail.synced_offset
        if not self.failed and segment.size < (end := tail.offset + RECORD_SIZE + size) <= self._file_bytes:
            try:
                segment.size = end
            finally:  # even after Ctrl-C
                tail.begin(segment, tail.offset)
                tail.synced_offset = synced_offset

    def roll(self) -> None:
        """Begin a new segment, so that the next checkpoint deletes all records so far. Raises like `prepare`."""
        if not self.failed and self.tail.offset > HEADER_SIZE:
            self.prepare()
            self.tail.seal()
            self._activate()

    def prepare(self) -> None:
        """Create the next segment, so that a full disk is detected before the write that needs the segment.

        Raises DiskFull, JournalFailed. The next call tries again, unless `failed` is set.
        """
        if self._spare is None:
            self._spare = self._create(segment_name(self._number + 1))

    def make_spare(self) -> Segment:
        """Create an empty, unnumbered segment. Slow, and may run without the lock. Raises like `prepare`."""
        return self._create(SPARE)

    def _create(self, name: str) -> Segment:
        try:
            self._disk.remove(name)
            return self._disk.create(name, self._size, encode_header(0, 0, self._store, 0, 0))
        except OSError as error:
            raise _segment_error(error) from error

    def adopt(self, segment: Segment) -> None:
        """Use the result of `make_spare` as the next segment, unless there already is one. Raises JournalFailed."""
        try:
            if self._spare is not None or self.failed:
                segment.close()
                self._disk.remove(SPARE)
                return
            segment.name = segment_name(self._number + 1)
            self._disk.rename(SPARE, segment.name)
        except OSError as error:
            segment.close()
            raise _segment_error(error) from error
        self._spare, self.out_of_room = segment, False

    def wants_spare(self) -> bool:
        """Return whether the current segment has no successor yet, and is half full or too full for a write.

        In a burst the successor is wanted at once. Half a segment would fill before it is ready, and a writer would
        then create another one while holding the store's lock.
        """
        if self._spare is not None or self.failed:
            return False
        is_burst = len(self._full) + len(self._unsynced) >= BURST_SEGMENTS
        return is_burst or 2 * self.tail.offset > self._size or self.out_of_room

    def unsynced_bytes(self) -> int:
        """Return the approximate number of bytes that the next sync has to write."""
        return sum(segment.size for segment in self._unsynced) + self.tail.offset - self.tail.synced_offset

    def written(self) -> int:
        """Return the bytes of all records appended in this incarnation."""
        return self._filled + self.tail.offset - HEADER_SIZE

    def segments(self) -> int:
        """Return the number of segment files, including the spare."""
        return len(self._full) + len(self._unsynced) + 1 + (self._spare is not None)

    def sync_point(self) -> SyncPoint:
        """Return a sync point for all records so far. Seals an open run, because synced data is immutable.

        Raises JournalFailed.
        """
        if self.failed and self.failed is not OUT_OF_MEMORY:  # running out of memory does not affect the disk
            raise JournalFailed(self.failed)
        self.tail.seal()
        return SyncPoint(self.last, [*self._unsynced, self._segment], self.tail.offset)

    def settle(self, point: SyncPoint) -> None:
        """Record that `point` has been synced. The next record persists this; `note_synced` does if none follows."""
        self.tail.synced = max(self.synced, point.record)
        if point.segments[-1] is self._segment:
            self.tail.synced_offset = point.offset
        if self._unsynced:
            # Skip the last segment of `point`: it may have filled up with records appended after the sync began.
            done = [segment for segment in self._unsynced if segment in point.segments[:-1]]
            self._unsynced = [segment for segment in self._unsynced if segment not in done]
            self._full += done

    def note_synced(self) -> None:
        """Write the synced record number to the header, so that a loss is detected even if no later record survives.

        This adds one page to the next sync.
        """
        if self._header_synced >= self.synced:
            return
        try:
            self._segment.write(SLOTS[self._slot], encode_synced(self.synced))
            self._slot, self._header_synced = 1 - self._slot, self.synced
        except (OSError, DiskFull) as error:
            _reraise_if_from_signal(error)
            log.warning("cannot write the sync position to the WAL segment's header: %s", error)

    def mark_checkpointed(self, record: int) -> None:
        """Record that a checkpoint covers everything up to `record`, which is as durable as a sync."""
        self.tail.synced = max(self.synced, record)

    def fail(self, error: OSError) -> JournalFailed:
        """Stop accepting writes, because the disk's content is unknown after a failed sync. Return the error to raise.

        An error that came from a signal handler is raised again instead.
        """
        _reraise_if_from_signal(error)
        before, self.failed = self.failed, f"Cannot write the write-ahead log: {error}."
        self.tail.release_segment()
        if self.failed != before:  # log once: logging may raise, and callers retry for as long as this method does
            log.error("%s", self.failed)
        return JournalFailed(self.failed)

    def fail_out_of_memory(self) -> None:
        """Stop accepting writes because a logged record could not be applied in memory: its dots would be reused."""
        self.ahead = True
        self.failed = self.failed or OUT_OF_MEMORY  # first, and with a preallocated string, because memory is short
        self.tail.release_segment()
        log.error("%s", self.failed)

    def retire(self, position: Position) -> None:
        """Exclude the segments before `position` from future syncs, because a checkpoint covers them."""
        done = _before(self._unsynced, position)
        self._full += done
        self._unsynced = [segment for segment in self._unsynced if segment not in done]

    def release(self, position: Position) -> list[Segment]:
        """Hand over the retired segments before `position` for `discard`. No sync may still be using them."""
        gone = _before(self._full, position)
        self._full = [segment for segment in self._full if segment not in gone]
        return gone

    def discard(self, released: list[Segment], position: Position) -> None:
        """Close and delete released segments. Slow, and may run without the lock."""
        for segment in released:
            segment.close()
        remove_before(self._disk, position.segment)

    def close(self) -> None:
        """Close all files without syncing them."""
        self.tail.release_segment()
        for segment in (*self._full, *self._unsynced, self._segment, *filter(None, [self._spare])):
            segment.close()
        self._full, self._unsynced, self._spare = [], [], None
        self.failed = self.failed or "The write-ahead log is closed."


def _before(segments: list[Segment], position: Position) -> list[Segment]:
    return [segment for segment in segments if (segment_number(segment.name) or 0) < position.segment]


def _reraise_if_from_signal(error: Exception) -> None:
    """Raise `error` again if it came from a signal handler instead of from the disk."""
    if isinstance(error, OSError) and is_from_signal(error):
        raise error


def _segment_error(error: OSError) -> JournalFailed:
    """Return the error for a failure to create the next segment. The WAL stays usable.

    The cause may be transient, such as a lack of file descriptors. An error from a signal handler is raised again.
    """
    _reraise_if_from_signal(error)
    return JournalFailed(
        f"Cannot create the next WAL segment: {error}.",
        changed=EnvironmentFault.changed,
        hint="Check the disk and the process's open file limit. The store will retry.",
    )


def remove_before(disk: Disk, number: int) -> None:
    """Delete all segments before `number`."""
    for name in disk.list():
        found = segment_number(name)
        if found is not None and found < number:
            disk.remove(name)


def mend(disk: Disk, ending: ReplayResult) -> Position:
    """Make the replayed records durable and erase what follows them, without using space. Return their end.

    A replay then goes on into later records. Usually a checkpoint makes that unnecessary. Raises DiskFull if the
    segments cannot be continued, and JournalFailed.
    """
    names = disk.list()
    ends = [end for end in ending.ends if segment_name(end.segment) in names]
    if ending.damaged or not ends or ends[-1].record != ending.position.record:
        hint = "Free some disk space, and open it again."
        raise DiskFull("There is no room to create or repair the store.", changed="No data was lost.", hint=hint)
    try:
        for name in names:
            if ends[-1].segment < (segment_number(name) or 0) <= ending.last_segment:
                disk.remove(name)
        for end in ends:
            torn = len(disk.read(name := segment_name(end.segment))[end.offset :].rstrip(b"\0"))
            with closing(disk.reopen(name)) as segment:
                if torn:
                    segment.write(end.offset, bytes(torn))
                segment.sync()
    except OSError as error:
        _reraise_if_from_signal(error)
        raise JournalFailed(f"Cannot write the write-ahead log: {error}.") from error
    return ends[-1]


def remove_empty(disk: Disk, after: int) -> None:
    """Delete trailing segments that hold no record. Keeps segment `after`, which a checkpoint refers to.

    Every open creates a segment, so repeated opens without a checkpoint would otherwise fill the disk.
    """
    for name in reversed(disk.list()):
        found = segment_number(name)
        if found is not None:
            if found <= after or any(disk.read(name)[HEADER_SIZE : HEADER_SIZE + RECORD_SIZE]):
                return
            disk.remove(name)
