"""Recovery from a WAL truncated or corrupted at any byte gives a prefix or a typed error, never silent loss."""

from __future__ import annotations

import random

import pytest

from crdtsync.devtools.sim.disk import SECTOR
from crdtsync.errors import CrdtsyncError, JournalFailed, StoreDamaged
from crdtsync.storage.idempotency_table import DIGEST_BYTES, Request
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal import journal
from crdtsync.storage.wal.disk import MemoryDisk, MemorySegment
from crdtsync.storage.wal.framing import HEADER_SIZE, decode_header, encode_header, segment_name, segment_number
from tests.lengths import first_few
from tests.storage.helpers import (
    add,
    batch,
    begin_segment,
    check_invariants,
    open_store_on,
    requests_of,
    rows_of,
    set_register,
    state_of,
)

pytestmark = pytest.mark.slow

SMALL = 1 << 11


def copy_of(disk: MemoryDisk, table: MemoryMap) -> tuple[MemoryDisk, MemoryMap]:
    """Return a copy of the disk and the table, as another process would find them."""
    copy, map_copy = MemoryDisk(), MemoryMap()
    copy.files = {name: bytearray(content) for name, content in disk.files.items()}
    for name, held in table._databases.items():
        map_copy.database(name).update(held)
    return copy, map_copy


def write_wal(synced: bool, count: int = 6) -> tuple[MemoryDisk, MemoryMap, list[object]]:
    """Return a disk whose WAL holds `count` transactions, its table, and the state before and after each."""
    disk, table, rng = MemoryDisk(), MemoryMap(), random.Random(2)
    store = open_store_on(disk, table, segment_bytes=SMALL)
    states = [full_state_of(store)]
    for turn in range(count):
        if turn % 2:
            batch(store, rng)
        else:  # the first of these changes no row
            request = Request(f"request-{turn}", bytes(DIGEST_BYTES))
            store.writes.transact_once("default", request, lambda txn, turn=turn: turn and add(txn, "once", turn))
        if synced:
            store.flush()
        states.append(full_state_of(store))
    store.abandon()
    return disk, table, states


def full_state_of(store: Store) -> tuple[object, object]:
    """Return the rows and the idempotency keys, which a lost record must lose together."""
    return state_of(store), requests_of(store)


def used_bytes(disk: MemoryDisk) -> list[tuple[str, int]]:
    """Return (file name, length without trailing zeros) for each file."""
    return [(name, len(bytes(content).rstrip(b"\0"))) for name, content in sorted(disk.files.items())]


@pytest.mark.parametrize("synced", first_few([True, False]))
def test_wal_truncated_at_any_byte_recovers_a_prefix(synced: bool) -> None:
    disk, table, states = write_wal(synced)
    lost = 0
    for name, size in used_bytes(disk):
        for at in range(size):
            cut, rows = copy_of(disk, table)
            del cut.files[name][at:]
            lost += opens_to_a_prefix(cut, rows, states, synced)
    assert lost > 100


@pytest.mark.parametrize("synced", first_few([True, False]))
def test_wal_zeroed_from_any_byte_recovers_a_prefix(synced: bool) -> None:
    """This is what a crash leaves: the file has its full size, and the unwritten part is zeros."""
    disk, table, states = write_wal(synced)
    for name, size in used_bytes(disk):
        for at in range(size):
            cut, rows = copy_of(disk, table)
            cut.files[name][at:] = bytes(len(cut.files[name]) - at)
            opens_to_a_prefix(cut, rows, states, synced)


@pytest.mark.parametrize("synced", first_few([True, False]))
def test_wal_with_any_byte_flipped_recovers_a_prefix(synced: bool) -> None:
    disk, table, states = write_wal(synced)
    for name, size in used_bytes(disk):
        for at in range(size + 30):
            flipped, rows = copy_of(disk, table)
            flipped.files[name][at] ^= 0x41
            opens_to_a_prefix(flipped, rows, states, synced)


def opens_to_a_prefix(disk: MemoryDisk, table: MemoryMap, states: list[object], synced: bool) -> bool:
    """Check that the store recovers to one of `states`. Return whether data was lost or corruption was reported."""
    try:
        store = open_store_on(disk, table, segment_bytes=SMALL)
    except StoreDamaged as error:
        assert "Journal" in str(error) or "journal" in str(error)
        accepted = open_store_on(disk, table, segment_bytes=SMALL, accept_damage=True)
        assert full_state_of(accepted) in states
        assert accepted.counters["damage_accepted"] == 1
        accepted.transact("default", lambda txn: add(txn, "after", 1))
        return True
    state = full_state_of(store)
    assert state in states
    if synced:
        assert state == states[-1], "a synced record was silently lost"
    store.transact("default", lambda txn: add(txn, "after", 1))
    again = open_store_on(disk, table, segment_bytes=SMALL)
    assert len(rows_of(again)) == len(rows_of(store))
    return state != states[-1]


def test_missing_segment_is_corruption() -> None:
    disk, table, _ = write_wal(synced=True)
    for name in sorted(disk.files):
        cut, rows = copy_of(disk, table)
        if any(cut.files.pop(name)):
            with pytest.raises(StoreDamaged):
                open_store_on(cut, rows, segment_bytes=SMALL)


def test_half_written_segment_header_marks_the_end_of_the_wal() -> None:
    """A crash or disk failure while a segment is being started loses nothing, because the segment is empty."""
    disk, table, states = write_wal(synced=True)
    last = max(name for name, content in disk.files.items() if any(content))
    following = segment_name((segment_number(last) or 0) + 1)
    for at in range(1, HEADER_SIZE):
        torn, rows = copy_of(disk, table)
        torn.files[following] = prepared(disk.files[last], SMALL)
        torn.files[following][:at] = disk.files[last][:at]
        assert not opens_to_a_prefix(torn, rows, states, synced=True)


def prepared(segment: bytearray, size: int) -> bytearray:
    """Return a copy of the segment with its first `size` bytes reset to their preallocated state."""
    header = decode_header(segment)
    assert header is not None
    return bytearray(encode_header(0, 0, header.store, 0, 0).ljust(size, b"\0") + segment[size:])


def test_lost_first_sector_is_corruption_unless_the_segment_was_never_synced() -> None:
    """A power cut leaves the sector in its preallocated state, whereas a disk that lost it returns zeros."""
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    begin_segment(store)
    store.transact("default", lambda txn: set_register(txn, "r", "x" * SECTOR))
    store.wal.journal.prepare()
    unused, last = sorted(disk.files, reverse=True)[:2]
    store.abandon()
    for name in (last, unused):
        lost, rows = copy_of(disk, table)
        lost.files[name][:SECTOR] = bytes(SECTOR)
        with pytest.raises(StoreDamaged, match=f"{name}, offset 0"):
            open_store_on(lost, rows, segment_bytes=SMALL)
    disk.files[last] = prepared(disk.files[last], SECTOR)
    assert any(disk.files[last][SECTOR:])
    assert rows_of(open_store_on(disk, table, segment_bytes=SMALL))


def test_lone_spare_segment_of_wal_format_4_is_treated_as_unused() -> None:
    """A sync failed and close checkpointed everything, so only the all-zero spare is left. The store must open."""
    disk, table = BadDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    store.transact("default", lambda txn: add(txn, "s", 1))
    store.wal.journal.prepare()
    with pytest.MonkeyPatch.context() as patched, pytest.raises(JournalFailed):
        patched.setattr(BadDisk, "broken", True)
        store.flush()
    before = state_of(store)
    store.close()
    (unused,) = disk.files
    disk.files[unused] = bytearray(SMALL)
    store = open_store_on(disk, table, segment_bytes=SMALL)
    assert state_of(store) == before
    store.abandon()
    (last,) = disk.files
    disk.files[last] = bytearray(SMALL)
    with pytest.raises(StoreDamaged, match=f"{last}, offset {HEADER_SIZE}"):
        open_store_on(disk, table, segment_bytes=SMALL)


def test_segment_of_another_store_is_corruption() -> None:
    disk, table, _ = write_wal(synced=True)
    other, other_table = MemoryDisk(), MemoryMap()
    stranger = open_store_on(other, other_table, seed=5, segment_bytes=SMALL)
    stranger.transact("default", lambda txn: add(txn, "s", 1))
    name = segment_name(2)
    disk.files[name] = other.files[name]
    with pytest.raises(StoreDamaged, match="another store"):
        open_store_on(disk, table, segment_bytes=SMALL)


def test_wal_without_its_table_is_corruption() -> None:
    disk, _, _ = write_wal(synced=True)
    with pytest.raises(StoreDamaged):
        open_store_on(disk, MemoryMap(), segment_bytes=SMALL)
    store = open_store_on(disk, MemoryMap(), segment_bytes=SMALL, accept_damage=True)
    assert any(name.endswith(".damaged") for name in disk.list())
    assert rows_of(store) == {}


def test_corrupt_segments_are_quarantined_unchanged() -> None:
    disk, table, _ = write_wal(synced=True)
    name = sorted(disk.files)[0]
    disk.files[name][100] ^= 1
    kept = bytes(disk.files[name])
    open_store_on(disk, table, segment_bytes=SMALL, accept_damage=True)
    assert disk.files[f"{name}.damaged"] == kept


def test_record_group_larger_than_a_segment_is_atomic() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table, segment_bytes=SMALL)
    store.transact("default", lambda txn: add(txn, "s", 0))
    small = state_of(store)
    store.transact("default", lambda txn: set_register(txn, "r", "x" * (5 * SMALL)))
    complete = state_of(store)
    store.abandon()
    assert len(disk.list()) >= 5
    seen = set()
    for name, size in used_bytes(disk):
        for at in range(80, size, 97):
            cut, rows = copy_of(disk, table)
            cut.files[name][at:] = bytes(len(cut.files[name]) - at)
            for later in sorted(cut.files):
                if later > name:
                    cut.files[later] = prepared(cut.files[later], SMALL)
            found = state_of(open_store_on(cut, rows, segment_bytes=SMALL))
            assert found in (small, complete) or not found[0]
            seen.add(found == complete)
    assert state_of(open_store_on(disk, table, segment_bytes=SMALL)) == complete
    assert False in seen


def test_payload_over_the_record_size_limit_is_split_into_a_group(monkeypatch: pytest.MonkeyPatch) -> None:
    """The length field has 29 bits. In a segment over 512 MiB, a longer record would silently truncate the WAL."""
    monkeypatch.setattr(journal, "LENGTH", 100)
    disk, table = MemoryDisk(), MemoryMap()
    store = open_store_on(disk, table)
    store.transact("default", lambda txn: add(txn, "s", 0))
    before = store.wal.last_record
    store.transact("default", lambda txn: set_register(txn, "r", "x" * 250))
    assert store.wal.last_record == before + 3
    complete = state_of(store)
    store.abandon()
    assert state_of(open_store_on(disk, table)) == complete


class BadSegment(MemorySegment):
    """A segment whose sync fails while `BadDisk.broken` is set."""

    def sync(self) -> None:
        if BadDisk.broken:
            raise OSError(5, "Input/output error")


class BadDisk(MemoryDisk):
    broken = False

    def create(self, name: str, size: int, head: bytes = b"") -> BadSegment:
        super().create(name, size, head)
        return BadSegment(name, self.files[name])


def test_a_failed_sync_stops_writes_until_reopened() -> None:
    disk, table = BadDisk(), MemoryMap()
    store = open_store_on(disk, table)
    store.transact("default", lambda txn: add(txn, "s", 1))
    record = store.wal.last_record
    BadDisk.broken = True
    try:
        with pytest.raises(JournalFailed):
            store.flush()
    finally:
        BadDisk.broken = False
    for call in (
        store.flush,
        lambda: store.wal.wait_durable(record),
        lambda: store.transact("default", lambda txn: add(txn, "s", 2)),
    ):
        with pytest.raises(JournalFailed):
            call()
    assert store.buckets.synced_clock("default") == {}
    assert store.wal.synced_record < record
    assert len(rows_of(store)) == 1
    assert store.counters["journal_failed"] >= 3
    store.abandon()
    store = open_store_on(disk, table)
    store.transact("default", lambda txn: add(txn, "s", 2))
    assert len(rows_of(store)) == 2


def test_a_crash_between_any_two_steps_of_a_checkpoint_loses_nothing() -> None:
    """Whether or not the table commit completed, the WAL is still there."""
    disk, table, rng = MemoryDisk(), MemoryMap(), random.Random(8)
    store = open_store_on(disk, table, segment_bytes=SMALL)
    for _ in range(30):
        batch(store, rng)
    before, early = state_of(store), copy_of(disk, table)
    segments = copy_of(disk, table)[0]
    store.checkpoint()
    late = segments, copy_of(disk, table)[1]
    for files, rows in (early, late, (disk, table)):
        found = open_store_on(files, rows, segment_bytes=SMALL)
        assert state_of(found) == before
        check_invariants(found)


def test_failed_checkpoint_is_retried_and_loses_nothing() -> None:
    class FailingMap(MemoryMap):
        refuse = False

        def commit(self, changes) -> None:  # type: ignore[no-untyped-def]
            if self.refuse:
                raise OSError(5, "Input/output error")
            super().commit(changes)

    disk, table, rng = MemoryDisk(), FailingMap(), random.Random(4)
    store = open_store_on(disk, table, segment_bytes=SMALL)
    for turn in range(6):
        batch(store, rng)
        store.transact("default", lambda txn, turn=turn: add(txn, "turn", turn))
        table.refuse = turn % 3 != 2
        if table.refuse:
            with pytest.raises(CrdtsyncError):
                store.checkpoint()
            check_invariants(store)
        else:
            store.checkpoint()
        crashed = copy_of(disk, table)
        assert state_of(open_store_on(*crashed, segment_bytes=SMALL)) == state_of(store)
    check_invariants(store)
    assert store.counters["table_failed"] == 4
    assert not any(bucket.frozen for bucket in store.core.numbered.values())
