"""The journal: an append-only chain of records in segments, so that a write is safe before the row table knows it.

Not thread-safe: the store's lock guards everything, except `Cut.sync`, which runs without it.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Sequence

from crdtsync.errors import DiskFull, EnvironmentFault, JournalFailed
from crdtsync.kernels import Signal, Tail
from crdtsync.storage.wal.disk import Disk, Segment, is_stray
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

log = logging.getLogger("crdtsync.storage")
SPARE = "spare"  # file name of a segment that has no number yet
AHEAD = "A write is in the journal, and memory was too short to take it in: the store has to be opened again."


class Cut:
    """Everything appended up to a moment, to be synced without the lock."""

    def __init__(self, record: int, segments: list[Segment], offset: int) -> None:
        self.record, self.segments, self.offset = record, segments, offset

    def sync(self) -> None:
        """Raises OSError: then nothing is known about any of it."""
        for segment in self.segments:
            segment.sync()


class Journal:
    """The segment being written, the one prepared to follow it, and those not yet synced."""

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
    ) -> None:
        """Start a new segment, durable on return.

        `record` is the number of the first record to come, `synced` the last one known to be durable, as long as no
        checkpoint has taken in what lies between; `appended` is set by every record.

        Raises DiskFull, JournalFailed.
        """
        self._disk, self._store, self._size, self._appended = disk, store, segment_bytes, appended
        self._room = min(segment_bytes - HEADER_SIZE - RECORD_SIZE, LENGTH)  # for the payload of one record
        self._slot = 0  # of the current segment's header: the one to write next
        self._noted = synced  # what its header says is known to be synced
        self._filled = 0  # bytes of records in the segments of this start that came before the current one
        self._torn = False  # what a write has left that did not come to its end may lie behind the last record
        self.failed = ""  # why nothing can be written any more
        self.ahead = False  # memory may lack something that is here: then no checkpoint may be made of it
        self.tail = Tail(record, seed, synced)
        self._number = number - 1
        self._spare: Segment | None = None
        self._unsynced: list[Segment] = []  # full segments with records that are not known to be durable
        self._full: list[Segment] = []  # full segments, synced or retired, kept for the header that says so
        self._activate()
        self._sync_now()

    def _sync_now(self) -> None:
        try:
            self._segment.sync()
        except OSError as error:
            raise self.fail(error) from error
        self.tail.synced_offset = HEADER_SIZE

    @property
    def last(self) -> int:
        """Number of the last record appended."""
        return self.tail.next - 1

    @property
    def synced(self) -> int:
        """Number of the last record known to be durable."""
        return self.tail.synced

    def position(self) -> Position:
        """Where the next record goes; an open run is sealed, since what is before a position stays as it is.

        After a failure nobody knows whether the disk has the current segment: then it is the one that would follow.
        """
        tail = self.tail
        tail.seal()
        if self.failed:
            return Position(self._number + 1, 0, tail.next, tail.seed)
        return Position(self._number, tail.offset if tail.synced_offset else 0, tail.next, tail.seed)

    def is_anchored(self) -> bool:
        """Whether a checkpoint may name `position`: the disk has its segment, or nothing is lost with that one."""
        return bool(self.failed or self.tail.synced_offset or self.tail.offset == HEADER_SIZE)

    def append(self, payload: bytes) -> int:
        """Append a payload, in several records when one has no room for it; the number of the last one.

        Raises DiskFull, JournalFailed; then the payload is not in the journal, not even after a crash.
        """
        if self.failed:
            raise JournalFailed(self.failed)
        room = self._room
        if len(payload) <= room:
            return self._append(payload, 0)
        pieces = [payload[at : at + room] for at in range(0, len(payload), room)]
        if self._disk.free() < (len(pieces) + 1) * self._size:
            raise DiskFull(f"The journal needs {len(payload):,} bytes; the disk has {self._disk.free():,}.")
        self._append_all(pieces)
        return self.last

    def _append_all(self, pieces: Sequence[bytes]) -> None:
        """Records of which a replay takes all or none; only the last of them may be followed by others."""
        tail, many = self.tail, len(pieces)
        first = tail.next
        interrupt: BaseException | None = None
        again = 0  # record that an error has kept from being written once
        while tail.next - first < many:
            try:
                while (number := tail.next - first) < many:
                    self._append(pieces[number], (CONTINUED if number else 0) | (MORE if number + 1 < many else 0))
            except Exception as error:
                if not isinstance(error, EnvironmentFault) and again != tail.next:  # the handler of a signal raised it
                    interrupt, again = error, tail.next
                    continue
                if tail.next != first and not self.failed:  # others have filled the disk, which had room
                    text = f"a write ended after {tail.next - first} of {many} records: {error}"
                    self.fail(OSError(errno.EIO, text))
                raise
            except BaseException as raised:  # ^C: it waits
                interrupt = raised
        if interrupt is not None:
            raise interrupt

    def _append(self, payload: bytes, flags: int) -> int:
        tail = self.tail
        if tail.offset + RECORD_SIZE + len(payload) > self._size:
            self._activate()
        try:
            number = tail.append(payload, flags)
        except BaseException as error:  # also ^C
            self._torn = True
            if isinstance(error, OSError):
                raise self.fail(error) from error
            raise
        if not self._appended.up:
            self._appended.set()
        return number

    def _activate(self) -> None:
        """Turn the spare segment into the current one."""
        self.prepare()
        spare = self._spare
        assert spare is not None
        number = self._number + 1
        try:
            if self._torn:  # a replay goes on in the next segment where zeros follow the last record
                self._segment.write(self.tail.offset, bytes(min(RECORD_SIZE, self._size - self.tail.offset)))
                self._torn = False
            spare.write(0, encode_header(number, self.tail.next, self._store, self.tail.seed, self.synced))
        except OSError as error:
            raise self.fail(error) from error
        full = [self._segment] if hasattr(self, "_segment") else []
        filled = self.tail.offset - HEADER_SIZE if full else 0
        # At once: the handler of a signal may raise between two calls.
        self._number, self._spare, self._noted, self._filled, self._unsynced, self._segment = (
            number, None, self.synced, self._filled + filled, self._unsynced + full, spare,
        )  # fmt: skip
        self.tail.begin(spare, HEADER_SIZE)

    def prepare(self) -> None:
        """Make the segment that follows, so that a full disk is met before the write that would need it.

        Raises DiskFull, JournalFailed: then the next call tries again, unless `failed` says why not.
        """
        if self._spare is None:
            self._spare = self._create(segment_name(self._number + 1))

    def make_spare(self) -> Segment:
        """An empty segment without a number.  Takes its time, and may run without the lock.  Raises as `prepare`."""
        return self._create(SPARE)

    def _create(self, name: str) -> Segment:
        try:
            self._disk.remove(name)
            return self._disk.create(name, self._size, encode_header(0, 0, self._store, 0, 0))
        except OSError as error:
            raise _not_made(error) from error

    def adopt(self, segment: Segment) -> None:
        """Let an empty segment be the one that follows, unless there is one by now.  Raises JournalFailed."""
        try:
            if self._spare is not None or self.failed:
                segment.close()
                self._disk.remove(SPARE)
                return
            segment.name = segment_name(self._number + 1)
            self._disk.rename(SPARE, segment.name)
        except OSError as error:
            segment.close()
            raise _not_made(error) from error
        self._spare = segment

    def wants_spare(self) -> bool:
        """Whether the current segment is half full and nothing is prepared to follow it."""
        return self._spare is None and not self.failed and 2 * self.tail.offset > self._size

    def unsynced_bytes(self) -> int:
        """Bytes, about, that the next sync has to write."""
        return sum(segment.size for segment in self._unsynced) + self.tail.offset - self.tail.synced_offset

    def written(self) -> int:
        """Bytes of all records since this start."""
        return self._filled + self.tail.offset - HEADER_SIZE

    def segments(self) -> int:
        """Number of its files, the one that is to follow included."""
        return len(self._full) + len(self._unsynced) + 1 + (self._spare is not None)

    def cut(self) -> Cut:
        """Everything so far, to be synced; an open run is sealed, since what is synced stays.  Raises JournalFailed."""
        if self.failed and self.failed is not AHEAD:  # the disk is none the worse for that
            raise JournalFailed(self.failed)
        self.tail.seal()
        return Cut(self.last, [*self._unsynced, self._segment], self.tail.offset)

    def settle(self, cut: Cut) -> None:
        """A cut has been synced.  The next record says so; `note_synced` does where none may follow."""
        self.tail.synced = max(self.synced, cut.record)
        if cut.segments[-1] is self._segment:
            self.tail.synced_offset = cut.offset
        if self._unsynced:
            # Not the last of the cut: it may have filled up meanwhile, with records that came after the sync had begun.
            done = [segment for segment in self._unsynced if segment in cut.segments[:-1]]
            self._unsynced = [segment for segment in self._unsynced if segment not in done]
            self._full += done

    def note_synced(self) -> None:
        """Let the header say what is known to be synced, so that it is missed even when no later record tells of it.

        Its page is one more for the next sync to write.
        """
        if self._noted >= self.synced:
            return
        try:
            self._segment.write(SLOTS[self._slot], encode_synced(self.synced))
            self._slot, self._noted = 1 - self._slot, self.synced
        except (OSError, DiskFull) as error:
            _let_pass(error)
            log.warning("the journal's synced number could not be written: %s", error)

    def settle_until(self, record: int) -> None:
        """A checkpoint holds everything up to `record`, which is as good as a sync of it."""
        self.tail.synced = max(self.synced, record)

    def fail(self, error: OSError) -> JournalFailed:
        """No write is taken any more: after a failed sync nobody knows what the disk holds.  Raises as `_let_pass`."""
        _let_pass(error)
        before, self.failed = self.failed, f"The journal on the disk cannot be written: {error}."
        self.tail.let_go()
        if self.failed != before:  # once: whoever ends a sync tries again for as long as this raises, as a log may
            log.error("%s", self.failed)
        return JournalFailed(self.failed)

    def get_ahead(self) -> None:
        """What was journaled could not be taken into memory: the next write would use its dots again."""
        self.ahead = True
        self.failed = self.failed or AHEAD  # first, and a text that is there already: it is memory that is short
        self.tail.let_go()
        log.error("%s", self.failed)

    def retire(self, position: Position) -> None:
        """A checkpoint holds everything before `position`: no later cut has the segments before it."""
        done = _before(self._unsynced, position)
        self._full += done
        self._unsynced = [segment for segment in self._unsynced if segment not in done]

    def release(self, position: Position) -> list[Segment]:
        """The segments before `position`, which have been retired, to `discard`; no sync may be at them any more."""
        gone = _before(self._full, position)
        self._full = [segment for segment in self._full if segment not in gone]
        return gone

    def discard(self, released: list[Segment], position: Position) -> None:
        """Delete what has been released.  Takes its time, and may run without the lock."""
        for segment in released:
            segment.close()
        remove_before(self._disk, position.segment)

    def close(self) -> None:
        """Let go of all files; nothing is synced."""
        self.tail.let_go()
        for segment in (*self._full, *self._unsynced, self._segment, *filter(None, [self._spare])):
            segment.close()
        self._full, self._unsynced, self._spare = [], [], None
        self.failed = self.failed or "The journal is closed."


def _before(segments: list[Segment], position: Position) -> list[Segment]:
    return [segment for segment in segments if (segment_number(segment.name) or 0) < position.segment]


def _let_pass(error: Exception) -> None:
    """Raise what is no error of the disk."""
    if isinstance(error, OSError) and is_stray(error):
        raise error


def _not_made(error: OSError) -> JournalFailed:
    """The segment that is to follow cannot be made.  The others are none the worse for it, so the journal goes on.

    It may be for want of a file descriptor, and over in a moment.  Raises as `_let_pass`.
    """
    _let_pass(error)
    return JournalFailed(
        f"The next segment of the journal cannot be made: {error}.",
        changed=EnvironmentFault.changed,
        hint="Check the disk, and how many files the process may open; it is tried again.",
    )


def remove_before(disk: Disk, number: int) -> None:
    """Delete all segments before `number`."""
    for name in disk.list():
        found = segment_number(name)
        if found is not None and found < number:
            disk.remove(name)


def remove_empty(disk: Disk, after: int) -> None:
    """Delete the last segments as far as they hold no record, but for `after`, which a checkpoint names.

    Each start makes one before its first checkpoint: those that fail for want of room would fill the disk.
    """
    for name in reversed(disk.list()):
        found = segment_number(name)
        if found is not None:
            if found <= after or any(disk.read(name)[HEADER_SIZE : HEADER_SIZE + RECORD_SIZE]):
                return
            disk.remove(name)
