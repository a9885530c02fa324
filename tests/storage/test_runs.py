"""Runs: the WAL record for repeated increments of one counter, its crash recovery, and the write fast path."""

from __future__ import annotations

import random
import struct
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from crdtsync.datatypes import gcounter, gset, lwwregister, mvregister, orset, pncounter
from crdtsync.errors import RowDamaged, StoreDamaged
from crdtsync.handles import PNCounter
from crdtsync.handles.batches import CURRENT
from crdtsync.kernels import RUN, SLOTS_SIZE, WalTail
from crdtsync.kernels.formats import SLOT
from crdtsync.rows import values
from crdtsync.rows.keys import Place, top
from crdtsync.rows.txn import Verb
from crdtsync.storage.store import Store
from crdtsync.storage.table.encoding import ACTORS, BUCKETS, LOG, META, ROWS
from crdtsync.storage.table.kv import Changes, MemoryMap
from crdtsync.storage.wal import framing
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.storage.wal.mmap_disk import MappedDisk, PlainDisk
from tests.lengths import first_few
from tests.storage.helpers import add, check_invariants, element, increment, open_store, open_store_on, state_of
from tests.storage.test_damage import damaged_pair


class Backend:
    """The minimal bucket backend that a counter handle needs, directly on top of a store."""

    def __init__(self, store: Store, name: str = "default") -> None:
        self.store, self.name = store, name
        self.writer = store.core.writer
        self.writer.batches = CURRENT
        self.slow_writes = 0  # writes that did not take the fast path

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        self.slow_writes += 1
        if not self.writer.write(self.name, verb, place, argument):
            self.store.transact(self.name, lambda txn: verb.run(txn, place, argument))


def counter(store: Store, name: str = "c") -> tuple[PNCounter, Backend]:
    backend = Backend(store)
    return PNCounter(backend, top(name, pncounter.CODE)), backend  # type: ignore[arg-type]


def value(store: Store, name: str = "c") -> int:
    with store.lock:
        bucket = store.buckets.get("default")
        return 0 if bucket is None else pncounter.value(bucket.scan(f"{name}\0p".encode()), 0)


# -- encoding


def record_of(payload: bytes, length: int, number: int, synced: int, seed: int) -> tuple[bytes, int]:
    """Return a record as docs/reference/store-format.md specifies it, and its crc."""
    crc = zlib.crc32(struct.pack("<IQQ", length, number, synced) + payload, seed)
    return struct.pack("<IIQQ", length, crc, number, synced) + payload, crc


def slot_of(step: tuple[int, int, int], seed: int) -> tuple[bytes, int]:
    crc = zlib.crc32(struct.pack("<QQQ", *step), seed)
    return struct.pack("<QQQI", *step, crc), crc


@pytest.mark.parametrize("make", [MemoryDisk, "plain", "mapped"])
def test_the_wal_tail_writes_the_specified_bytes(make: Any, tmp_path: Path) -> None:
    rng = random.Random(5)
    kinds: dict[str, Callable[[Path], Any]] = {"plain": PlainDisk, "mapped": MappedDisk}
    disk = kinds[make](tmp_path / "wal") if isinstance(make, str) else make()
    tail, segment = WalTail(7, 123, 3), disk.create("s", 1 << 17)
    tail.begin(segment, 80)
    pieces, seed = [bytes(80)], 123
    for number in range(7, 107):
        payload = rng.randbytes(rng.randint(1, 90))
        if rng.random() < 0.5:
            assert tail.append(payload, 0) == number and not tail.open
            record, seed = record_of(payload, len(payload), number, 3, seed)
            pieces.append(record)
        else:
            first = rng.getrandbits(40), 1, 2
            assert tail.append_run(payload, *first) == number and tail.open
            record, crc = record_of(payload, (len(payload) + SLOTS_SIZE) | RUN, number, 3, seed)
            slot, seed = slot_of(first, crc)
            slots = [slot, slot]
            for turn in range(1, rng.randint(1, 6)):
                step = first[0] + turn, rng.getrandbits(40), 2**63 - 1
                tail.step(*step)
                slots[turn % 2], seed = slot_of(step, crc)
            pieces += [record, *slots]
        assert (tail.next, tail.seed, tail.offset) == (number + 1, seed, sum(map(len, pieces)))
    tail.seal()
    with pytest.raises(ValueError, match="no run is open"):
        tail.step(1, 1, 1)
    tail.release_segment()
    segment.close()
    assert disk.read("s") == b"".join(pieces).ljust(1 << 17, b"\0")


def test_compiled_crc_matches_zlib() -> None:
    """Covers records of every length around the 8-byte stride of the compiled CRC."""
    for size in range(1, 70):
        tail = WalTail(1, size, 0)
        tail.begin(MemoryDisk().create("s", 4096), 0)
        tail.append(bytes(range(size)))
        assert tail.seed == record_of(bytes(range(size)), size, 1, 0, size)[1]


# -- crashes


def store_with_open_run(disk: MemoryDisk, table: MemoryMap, steps: int) -> tuple[Store, int]:
    """Increment a counter `steps` times, leaving its run open. Return the store and the offset of the run's slots."""
    store = open_store_on(disk, table)
    handle, _ = counter(store)
    for _ in range(steps):
        handle.increment()
    tail = store.wal.journal.tail
    assert tail.open
    return store, tail.offset - SLOTS_SIZE


def copy_disk(disk: MemoryDisk) -> MemoryDisk:
    copy = MemoryDisk()
    copy.files = {name: bytearray(content) for name, content in disk.files.items()}
    return copy


def copy_table(table: MemoryMap) -> MemoryMap:
    """Return a copy of a table, since opening a store modifies it."""
    copy, changes, snapshot = MemoryMap(), Changes(), table.snapshot()
    for name in (ACTORS, BUCKETS, META, ROWS, LOG):
        changes.put(name, list(snapshot.range(name, b"")))
    snapshot.close()
    copy.commit(changes)
    return copy


def test_step_torn_at_any_byte_recovers_the_previous_step() -> None:
    for steps in (5, 6, 7):
        disk, table = MemoryDisk(), MemoryMap()
        store, slots = store_with_open_run(disk, table, steps)
        before = copy_disk(disk)
        counter(store)[0].increment()  # a second handle takes the lock and continues the same run
        assert store.wal.journal.tail.open and store.wal.journal.tail.offset - SLOTS_SIZE == slots
        name = next(name for name, data in disk.files.items() if data != before.files[name])
        after, old = disk.files[name], before.files[name]
        changed = [at for at in range(len(old)) if old[at] != after[at]]
        turn = (changed[0] - slots) // SLOT.size
        start = slots + turn * SLOT.size
        assert slots <= changed[0] and changed[-1] < start + SLOT.size
        for copied_bytes in range(SLOT.size + 1):
            torn = copy_disk(before)
            torn.files[name][start : start + copied_bytes] = after[start : start + copied_bytes]
            expected = steps + 1 if torn.files[name] == after else steps
            again = open_store_on(torn, copy_table(table), seed=2)
            assert value(again) == expected, copied_bytes
            check_invariants(again)
            again.abandon()
        store.abandon()


def test_run_without_a_valid_step_is_a_torn_tail_or_corruption() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store, slots = store_with_open_run(disk, table, 9)
    name = max(name for name in disk.files if name.startswith("segment-"))
    lost = copy_disk(disk)
    lost.files[name][slots : slots + SLOTS_SIZE] = bytes(SLOTS_SIZE)
    again = open_store_on(lost, copy_table(table), seed=2)
    assert value(again) < 9
    check_invariants(again)
    again.abandon()
    store.flush()
    corrupted = copy_disk(disk)
    corrupted.files[name][slots : slots + SLOTS_SIZE] = bytes(SLOTS_SIZE)
    with pytest.raises(StoreDamaged, match="no step that passes its checksum"):
        open_store_on(corrupted, copy_table(table), seed=3)


@pytest.mark.parametrize("steps", [5, 6])
def test_records_after_a_run_are_lost_with_its_last_step(steps: int) -> None:
    """A power cut may keep a sector and lose the previous one. A later event is valid only with all earlier steps."""
    disk, table = MemoryDisk(), MemoryMap()
    store, slots = store_with_open_run(disk, table, steps)
    before = copy_disk(disk)
    counter(store)[0].increment()
    store.transact("default", add_element)
    name = next(name for name, data in disk.files.items() if data != before.files[name])
    cut = copy_disk(disk)
    cut.files[name][slots : slots + SLOTS_SIZE] = before.files[name][slots : slots + SLOTS_SIZE]
    again = open_store_on(cut, copy_table(table), seed=2)
    assert value(again) == steps and sum(again.buckets.clock("default").values()) == steps
    check_invariants(again)
    again.abandon()
    store.flush()
    store.transact("default", add_element)  # a record that proves the earlier ones were synced
    corrupted = copy_disk(disk)
    corrupted.files[name][slots : slots + SLOTS_SIZE] = before.files[name][slots : slots + SLOTS_SIZE]
    with pytest.raises(StoreDamaged, match="fails its checksum"):
        open_store_on(corrupted, copy_table(table), seed=3)


@pytest.mark.long
@pytest.mark.parametrize("steps", [4, 5, 6])
def test_bit_flip_in_a_synced_run_is_corruption_unless_the_last_step_is_confirmed(steps: int) -> None:
    """In an unsynced run, an invalid slot is just a step torn by the crash."""
    disk, table = MemoryDisk(), MemoryMap()
    store, slots = store_with_open_run(disk, table, steps)
    name = max(name for name in disk.files if name.startswith("segment-"))
    written = bytes(disk.files[name][slots : slots + SLOTS_SIZE])
    first, second = (int.from_bytes(written[at : at + 8], "little") for at in (0, SLOT.size))
    open_run = copy_disk(disk)
    store.flush()
    synced = copy_disk(disk)
    store.transact("default", add_element)
    followed = copy_disk(disk)
    store.abandon()
    for at in range(SLOTS_SIZE):
        newer = (at >= SLOT.size) == (second > first)
        for before, what in ((open_run, "torn"), (synced, "damage"), (followed, "damage" if newer else "harmless")):
            flipped = copy_disk(before)
            flipped.files[name][slots + at] ^= 1 << at % 8
            if what == "damage":
                with pytest.raises(StoreDamaged, match=f"{name}, offset .* (slot of the run|fails its checksum)"):
                    open_store_on(copy_disk(flipped), copy_table(table), seed=2)
                again = open_store_on(flipped, copy_table(table), seed=3, accept_damage=True)
                assert again.counters["damage_accepted"] == 1 and f"{name}.damaged" in flipped.files
            else:
                again = open_store_on(flipped, copy_table(table), seed=4)
            assert value(again) == steps - (newer and what != "harmless")
            check_invariants(again)
            again.abandon()


@pytest.mark.parametrize("slot", [0, 1])
@pytest.mark.parametrize("steps", [3, 4, 5])  # the third increment starts the run
def test_zeroed_slot_is_not_mistaken_for_an_empty_one(steps: int, slot: int) -> None:
    """Otherwise, if a sector boundary lies between the slots, a synced step could be lost silently."""
    disk, table = MemoryDisk(), MemoryMap()
    store, slots = store_with_open_run(disk, table, steps)
    store.flush()
    store.abandon()
    name = max(name for name in disk.files if name.startswith("segment-"))
    at = slots + slot * SLOT.size
    disk.files[name][at : at + SLOT.size] = bytes(SLOT.size)
    with pytest.raises(StoreDamaged, match="slot of the run"):
        open_store_on(disk, table, seed=2)


def test_empty_slots_and_segments_of_wal_format_4_are_not_corruption(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, table = MemoryDisk(), MemoryMap()
    with monkeypatch.context() as patch:
        patch.setattr(framing, "MAJOR", 4)
        store, slots = store_with_open_run(disk, table, 3)
        store.flush()
        store.wal.journal.prepare()
        store.abandon()
    last, unused = sorted(disk.files)[-2:]
    disk.files[last][slots + SLOT.size : slots + SLOTS_SIZE] = bytes(SLOT.size)
    disk.files[unused] = bytearray(len(disk.files[unused]))
    assert value(open_store_on(disk, table, seed=2)) == 3


@pytest.mark.parametrize("synced", [False, True])
def test_discarded_step_stays_discarded_if_recovery_is_interrupted(
    synced: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The segment that recovery creates before its first checkpoint is chained to the last step that it accepted."""
    disk, table = MemoryDisk(), MemoryMap()
    store, slots = store_with_open_run(disk, table, 6)
    if synced:
        store.flush()
    name = max(name for name in disk.files if name.startswith("segment-"))
    disk.files[name][slots + SLOT.size] ^= 1
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(Store, "checkpoint", raise_interrupt)
        open_store_on(disk, table, seed=2, accept_damage=synced)
    assert max(name for name in disk.files if name.startswith("segment-")) > name
    again = open_store_on(disk, table, seed=3)
    assert value(again) == 5
    check_invariants(again)


def raise_interrupt(store: Store) -> None:
    raise KeyboardInterrupt


def test_synced_or_checkpointed_run_is_not_overwritten() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    store, _ = store_with_open_run(disk, table, 5)
    handle, _ = counter(store)
    for seal in (store.flush, store.checkpoint):
        seal()
        name = max(name for name in disk.files if name.startswith("segment-"))
        frozen = bytes(disk.files[name][: store.wal.journal.tail.offset])
        assert not store.wal.journal.tail.open
        for _ in range(5):
            handle.increment()
        written = bytes(disk.files[name][: len(frozen)])
        assert written[80:] == frozen[80:]  # the header changes, since it records the synced position
    again = open_store_on(copy_disk(disk), copy_table(table), seed=2)
    assert value(again) == value(store) == 15


# -- fast path and slow path


OPERATIONS: list[tuple[Verb, Place, Callable[[random.Random], Any]]] = [
    (gcounter.INCREMENT, top("g", gcounter.CODE), lambda rng: rng.randint(1, 9)),
    (pncounter.ADD, top("p", pncounter.CODE), lambda rng: rng.choice((1, 5, -2))),
    (pncounter.ADD, top("q", pncounter.CODE), lambda rng: rng.choice((1, 2**62, -(2**40)))),
    (pncounter.RESET, top("p", pncounter.CODE), lambda rng: None),
    (gset.ADD, top("s", gset.CODE), lambda rng: values.encode(rng.randrange(5))),
    (orset.ADD, top("o", orset.CODE), lambda rng: values.encode("x" * rng.randrange(600))),
    (orset.DISCARD, top("o", orset.CODE), lambda rng: values.encode("x" * rng.randrange(600))),
    (lwwregister.SET, top("l", lwwregister.CODE), lambda rng: values.encode("y" * rng.randrange(70_000))),
    (lwwregister.CLEAR, top("l", lwwregister.CODE), lambda rng: None),
    (mvregister.SET, top("v", mvregister.CODE), lambda rng: values.encode(rng.random())),
]


@pytest.mark.parametrize("seed", first_few(range(12), 4))
def test_fast_path_matches_the_slow_path(seed: int, tmp_path: Path) -> None:
    """Apply the same operations to two stores, one on the slow path only, and compare their complete state."""
    rng = random.Random(seed)
    settings = {"segment_bytes": 1 << 21} | ({"dirty_bytes_max": 1 << 40} if seed % 2 else {})
    fast = open_store(tmp_path / "short" if seed % 3 else None, **settings)
    slow = open_store(None, **settings)
    notified: list[bytes] = []
    if seed % 4 == 3:
        fast.core.on_change.append(lambda bucket, keys, local: notified.extend(keys))
    handles = {place.name: PNCounter(Backend(fast), place) for _, place, _ in OPERATIONS[1:3]}  # type: ignore[arg-type]
    for _ in range(400):
        verb, place, make_argument = rng.choice(OPERATIONS)
        for _ in range(rng.choice((1, 1, 2, 6)) if verb is pncounter.ADD else 1):
            argument = make_argument(rng)
            outcomes = []
            for store in (fast, slow):
                try:
                    if store is fast and place.name in handles and verb is pncounter.ADD:
                        handles[place.name].increment(argument)
                    elif store is slow or not fast.core.writer.write("default", verb, place, argument):
                        store.transact("default", lambda txn: verb.run(txn, place, argument))  # noqa: B023
                    outcomes.append("")
                except Exception as error:
                    outcomes.append(f"{type(error).__name__}: {error}")
            assert outcomes[0] == outcomes[1]
        what = rng.randrange(12)
        if what == 0:
            fast.flush()
        elif what == 1:
            fast.checkpoint()
            for bucket in fast.core.named.values():
                bucket.cache.clear()  # so that the next writes read from the table
        elif what == 2 and fast.core.named:
            check_invariants(fast)
        elif what == 3:
            assert state_of(fast) == state_of(slow)
    assert state_of(fast) == state_of(slow)
    check_invariants(fast)
    if seed % 4 == 3:
        assert set(notified) == set(dict(fast.core.named["default"].all_rows()))
    if seed % 3:
        fast.abandon()  # like kill -9
        again = open_store(tmp_path / "short", **settings)
        assert state_of(again) == state_of(slow)
        check_invariants(again)


def test_fast_path_leaves_a_corrupt_row_to_the_slow_path() -> None:
    key = element("s", 3)
    a, _, _ = damaged_pair([key])
    place, three = top("s", orset.CODE), values.encode(3)
    a.transact("default", lambda txn: add(txn, "other", 1))  # the first write after opening takes the slow path
    assert a.core.writer.write("default", orset.ADD, place, values.encode(4))
    for _ in range(2):  # first the corruption is detected, then it is already known
        assert not a.core.writer.write("default", orset.ADD, place, three)
    with pytest.raises(RowDamaged):
        a.transact("default", lambda txn: orset.ADD.run(txn, place, three))
    assert a.buckets.damaged("default") == [key]


def test_increments_take_the_fast_path_and_are_visible_to_readers() -> None:
    store = open_store()
    handle, backend = counter(store)
    for _ in range(1000):
        handle.increment(2)
        handle.decrement()
    assert backend.slow_writes < 10
    assert value(store) == 1000
    assert store.buckets.clock("default") == {0: 2000} or list(store.buckets.clock("default").values()) == [2000]
    log = store.core.named["default"].active.log
    assert sum(map(len, log.values())) == 1  # one row, one log entry
    handle.increment()
    assert backend.slow_writes < 12 and value(store) == 1001


def test_interleaved_write_is_ordered_after_earlier_increments(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s")
    handle, _ = counter(store)
    other = counter(store, "other")[0]
    for turn in range(50):
        for _ in range(4):
            handle.increment()
        if turn % 2:
            other.increment()
        else:
            store.transact("default", lambda txn: add_element(txn))
    store.abandon()
    again = open_store(tmp_path / "s")
    assert value(again) == 200 and value(again, "other") == 25
    check_invariants(again)


def add_element(txn: Any) -> None:
    orset.ADD.run(txn, top("o", orset.CODE), values.encode(1))


def test_write_from_a_listener_closes_the_current_run(tmp_path: Path) -> None:
    """The listener's write is now the last record, so the next increment must not be added to its run."""
    store = open_store(tmp_path / "s")
    handle, _ = counter(store)
    notified: list[bytes] = []

    def listen(bucket: str, keys: list[bytes], local: bool) -> None:
        notified.extend(keys)
        if keys[0].startswith(b"c\0") and len(notified) < 40:
            for _ in range(2):
                store.transact("default", lambda txn: increment(txn, "other"), wait=False)

    store.core.on_change.append(listen)
    for _ in range(30):
        handle.increment()
    with store.lock:
        assert value(store) == 30 and value(store, "other") > 0
    seen = value(store, "other")
    store.abandon()
    again = open_store(tmp_path / "s")
    assert value(again) == 30 and value(again, "other") == seen
    check_invariants(again)
