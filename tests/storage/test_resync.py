"""Full resync: the old state is readable until the new one is complete, and a crash leaves exactly one of them."""

from __future__ import annotations

from typing import Any

import pytest

from crdtsync.errors import BadTransfer, DiskFull, RowDamaged
from crdtsync.kernels import row_context
from crdtsync.rows.packed import ApplyResult
from crdtsync.storage.bucket import DROPPED
from crdtsync.storage.store import Store
from crdtsync.storage.sync.rescue_file import decode_rescue
from crdtsync.storage.table.encoding import ROWS, physical
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal.disk import MemoryDisk
from tests.storage.helpers import (
    NO_BOUND,
    PART,
    add,
    bucket_of,
    check_invariants,
    delta_chunks,
    element,
    open_store,
    open_store_on,
    publish,
    pull,
    remove,
    rows_of,
)

SLICE = 3


def diverged_pair(disk: MemoryDisk, table: MemoryMap) -> tuple[Store, Store]:
    """Return a store that will resync and the member that it copies from. Each has rows that the other lacks."""
    old, member = open_store_on(disk, table, name="old", slice_rows=SLICE), open_store(seed=2, name="member")
    publish(old, member)
    old.transact("default", lambda txn: [add(txn, "s", n) for n in range(10)])
    pull(member, old)
    member.transact("default", lambda txn: [remove(txn, "s", 0), *(add(txn, "theirs", n) for n in range(10))])
    old.transact("default", lambda txn: [add(txn, "unsent", n) for n in range(7)])
    old.checkpoint()
    return old, member


def reopen(disk: MemoryDisk, table: MemoryMap) -> Store:
    return open_store_on(disk, table, seed=9, name="old", slice_rows=SLICE)


def resync_from(old: Store, member: Store, scan_clock: dict[int, int] | None = None) -> ApplyResult:
    """Replace the bucket of `old` with the member's state."""
    parts = delta_chunks(member, "default", scan_clock or {}, 200, NO_BOUND)
    staged = [old.applier.decode("default", part) for part in parts]
    return old.installer.replace(
        "default", staged, member.buckets.clock("default"), {}, 0, member.buckets.clock("default")
    )


def rescued(disk: MemoryDisk) -> set[bytes]:
    """Return the row keys in the rescue files."""
    found: set[bytes] = set()
    for name in disk.list():
        if name.startswith("rescue-"):
            for part in decode_rescue(disk.read(name)).parts:
                found |= {key for key, _ in open_store().applier.decode("default", part).rows}
    return found


UNSENT = {element("unsent", n) for n in range(7)}


@pytest.mark.parametrize("by_scan", [False, True])
def test_old_bucket_is_readable_until_the_new_one_replaces_it(monkeypatch: pytest.MonkeyPatch, by_scan: bool) -> None:
    disk, table = MemoryDisk(), MemoryMap()
    old, member = diverged_pair(disk, table)
    first, before, clock = old.identity.actor(), rows_of(old), old.buckets.clock("default")
    seen: list[Any] = []
    monkeypatch.setattr(old.core, "let_others_in", lambda: seen.append((rows_of(old), old.buckets.clock("default"))))
    old.resync.begin("default")
    assert old.resync.is_pending("default") and (rows_of(old), old.buckets.clock("default")) == (before, clock)
    scan_clock = None
    if by_scan:
        scan_clock = member.buckets.clock("default")
        part, after = member.deltas.scan("default", b"", PART)
        old.staging.add("default", scan_clock, old.applier.decode("default", part), after)
        member.transact("default", lambda txn: add(txn, "late", 1))
    notified: set[bytes] = set()
    old.core.on_change.append(lambda bucket, keys, local: notified.update(keys))
    assert resync_from(old, member, scan_clock).rescued == 7
    new_states = [state for state in seen if state != (before, clock)]
    assert len(new_states) < len(seen), "the old state was observed at least once"
    assert all(state == (rows_of(old), old.buckets.clock("default")) for state in new_states)
    assert old.buckets.clock("default") == member.buckets.clock("default") and not old.resync.is_pending("default")
    assert bucket_of(old).digest() == bucket_of(member).digest()
    assert rescued(disk) == UNSENT and old.counters["rows_rescued"] == 7
    assert notified >= UNSENT | set(rows_of(member)), "listeners are also notified of removed rows"
    old.transact("default", lambda txn: add(txn, "s", 9))
    assert old.identity.actor() not in (0, first)
    check_invariants(old)
    while old.checkpoint():
        pass
    old.close()
    old = reopen(disk, table)
    check_invariants(old)
    assert len(rows_of(old)) == len(rows_of(member))
    assert len({key[:4] for key in table.database(ROWS)}) == 1


class Crash(BaseException):
    """Simulates the end of the process."""


@pytest.mark.parametrize("by_scan", [False, True])
def test_a_crash_leaves_the_old_state_or_the_new_one_with_its_rescue_file(
    monkeypatch: pytest.MonkeyPatch, by_scan: bool
) -> None:
    states = []
    for steps in range(40):
        disk, table = MemoryDisk(), MemoryMap()
        old, member = diverged_pair(disk, table)
        before, clock, left = rows_of(old), old.buckets.clock("default"), [steps]

        def step(run: Any, left: list[int] = left) -> Any:
            def counted(*args: Any) -> Any:
                if not left[0]:
                    raise Crash
                left[0] -= 1
                return run(*args)

            return counted

        monkeypatch.setattr(old.wal.journal, "append", step(old.wal.journal.append))
        monkeypatch.setattr(disk, "write", step(disk.write))
        scan_clock = member.buckets.clock("default") if by_scan else None
        try:
            old.resync.begin("default")
            if scan_clock:
                part, after = member.deltas.scan("default", b"", PART)
                old.staging.add("default", scan_clock, old.applier.decode("default", part), after)
            resync_from(old, member, scan_clock)
            states.append("all of it")
        except Crash:
            old.abandon()
            monkeypatch.undo()
            old = reopen(disk, table)
            states.append("new" if rows_of(old) != before else "old")
        if states[-1] == "old":
            assert old.buckets.clock("default") == clock
            if not old.resync.is_pending("default"):
                old.resync.begin("default")
            old.staging.drop("default")
            assert resync_from(old, member).rescued == 7
        assert bucket_of(old).digest() == bucket_of(member).digest()
        assert rescued(disk) == UNSENT and len([name for name in disk.list() if name.startswith("rescue")]) == 1
        check_invariants(old)
        if states[-1] == "all of it":
            break
    assert states[0] == "old" and "new" in states and states[-1] == "all of it"
    assert states == sorted(states, key=["old", "new", "all of it"].index)


def test_corrupt_bucket_is_replaced_without_rescuing_quarantined_rows() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    old, member = diverged_pair(disk, table)
    bucket = bucket_of(old)
    at, rows = physical(bucket.number, element("unsent", 3)), table.database(ROWS)
    rows[at] = rows[at][:-1] + bytes((rows[at][-1] ^ 1,))
    old.core.renew_reader()
    bucket.cache.clear()
    with pytest.raises(RowDamaged):
        bucket.get(element("unsent", 3))
    old.resync.begin("default")
    assert resync_from(old, member).rescued == 6
    assert not old.buckets.damaged("default")
    assert rescued(disk) == UNSENT - {element("unsent", 3)}
    check_invariants(old)


def test_write_to_a_bucket_awaiting_resync_is_rescued(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, table = MemoryDisk(), MemoryMap()
    old, member = diverged_pair(disk, table)
    old.resync.begin("default")
    late: list[int] = []

    def write() -> None:
        if not late:
            late.append(1)
            old.transact("default", lambda txn: add(txn, "after", 1))

    monkeypatch.setattr(old.core, "let_others_in", write)
    assert resync_from(old, member).rescued == 8
    assert rescued(disk) == UNSENT | {element("after", 1)}
    assert old.identity.actor() == 0
    assert bucket_of(old).digest() == bucket_of(member).digest()


def test_bad_transfer_leaves_a_bucket_awaiting_resync_unchanged() -> None:
    old, member = diverged_pair(MemoryDisk(), MemoryMap())
    before = rows_of(old)
    old.resync.begin("default")
    (part,) = delta_chunks(member, "default", {}, PART, NO_BOUND)
    with pytest.raises(BadTransfer):
        old.installer.replace("default", [old.applier.decode("default", part)], {}, {}, 0, {})
    assert old.resync.is_pending("default") and rows_of(old) == before
    assert resync_from(old, member).rescued == 7


def test_pending_resync_survives_a_restart_and_can_install_an_empty_state() -> None:
    disk, table = MemoryDisk(), MemoryMap()
    old, _ = diverged_pair(disk, table)
    old.resync.begin("default")
    old.resync.begin("default")
    for _ in range(2):
        old.abandon()
        old = reopen(disk, table)
        assert old.resync.is_pending("default") and len(rows_of(old)) == 17
        old.checkpoint()
    assert old.installer.replace("default", [], {}, {}, 0, {}).rescued == 17
    assert old.buckets.names() == [] and old.buckets.is_empty() and len(rescued(disk)) == 17
    while old.checkpoint():
        pass
    assert all(bucket.state != DROPPED for bucket in old.core.numbered.values())


def test_recovery_does_not_finish_a_resync_with_the_state_of_a_failed_attempt() -> None:
    """The first attempt fails because the rescue file does not fit. A crash follows while a snapshot is staged."""
    disk, table = MemoryDisk(), MemoryMap()
    old, member = diverged_pair(disk, table)
    old.resync.begin("default")
    room, disk.capacity = disk.capacity, sum(map(len, disk.files.values())) + 10
    with pytest.raises(DiskFull):
        resync_from(old, member)
    disk.capacity = room
    member.transact("default", lambda txn: [remove(txn, "theirs", n) for n in range(10)])
    part, after = member.deltas.scan("default", b"", PART)
    old.staging.add("default", {}, old.applier.decode("default", part), after or b"\xff")
    old.abandon()
    back = reopen(disk, table)
    for image in rows_of(back).values():
        assert all(seq <= bucket_of(back).clock.get(actor, 0) for actor, seq in row_context(image))
    check_invariants(back)
    resync_from(back, member)
    assert back.buckets.clock("default") == member.buckets.clock("default")
    check_invariants(back)
