"""Signal handlers that raise or write in the middle of a store operation: memory always matches the WAL."""

from __future__ import annotations

import errno
import os
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import crdtsync
from crdtsync.datatypes import expiry, orset
from crdtsync.errors import JournalFailed, SignalMisuse
from crdtsync.node.notifier import ChangeNotifier
from crdtsync.rows import values
from crdtsync.rows.keys import top
from crdtsync.storage import memtable
from crdtsync.storage.idempotency_table import Request
from crdtsync.storage.store import Store
from crdtsync.storage.table.kv import MemoryMap
from crdtsync.storage.wal import journal
from crdtsync.storage.wal.disk import MemoryDisk
from crdtsync.storage.wal.mmap_disk import full_disk
from tests.lengths import fault_points
from tests.platforms.marks import needs
from tests.storage.helpers import (
    add,
    bucket_of,
    check_invariants,
    delta_chunks,
    element,
    increment,
    open_store,
    open_store_on,
    publish,
    pull,
    rows_of,
    set_register,
    state_of,
)
from tests.storage.interrupting import (
    Interrupted,
    PipeClosed,
    TimeIsUp,
    interrupted,
    raise_broken_pipe,
    raise_interrupted,
    raise_stopped,
    raise_timeout,
    raising_signal,
)
from tests.storage.test_runs import Backend, counter, value
from tests.storage.test_wal_sync import SMALL, SlowDisk, make_syncs_fail, write_and_wait

pytestmark = pytest.mark.slow
ROOM_FOR_A_STEP = 60  # bytes; an increment's record is smaller, and those of the interrupted writes are larger


@needs("signals")
def test_interrupt_while_a_sync_waits_for_the_lock_aborts_the_sync() -> None:
    """Its records stay unsynced until the next sync, which must be able to start."""
    disk = SlowDisk()
    store = open_store_on(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))
    taken = threading.Event()

    def hold() -> None:
        with store.lock:
            taken.set()
            time.sleep(0.05)
            interrupt()
            time.sleep(0.05)

    def meanwhile() -> None:
        disk.meanwhile = lambda: None
        holder.start()
        taken.wait()

    holder, disk.meanwhile = threading.Thread(target=hold), meanwhile
    with raising_signal() as interrupt, pytest.raises(Interrupted):
        store.flush()
    holder.join()
    bucket = store.buckets.get("default")
    assert not store.core.writer.syncing and bucket.unsynced == bucket.clock != bucket.synced
    store.flush()
    assert bucket.synced == bucket.clock and store.wal.synced_record == store.wal.last_record
    store.close()


def write_until_interrupted(store: Store, beside: Callable[[Callable[[], None]], None]) -> None:
    """Write and sync on the fast path while another thread runs `beside(interrupt)`, which interrupts this one."""
    with raising_signal() as interrupt:
        thread = threading.Thread(target=beside, args=(interrupt,))
        thread.start()
        with pytest.raises(Interrupted):
            while True:
                store.transact("default", lambda txn: add(txn, "s", store.wal.last_record), wait=False)
                assert store.core.writer.sync()
    thread.join()


@needs("signals")
def test_interrupt_on_the_fast_path_is_raised_after_the_sync(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)
    sent = threading.Event()

    def hold(interrupt: Callable[[], None]) -> None:
        while not sent.is_set():
            if store.core.writer.syncing:
                with store.lock:
                    if store.core.writer.syncing:
                        time.sleep(0.05)  # let the syncing thread finish its I/O and block on the lock
                        interrupt()
                        time.sleep(0.05)
                        sent.set()

    write_until_interrupted(store, hold)
    assert not store.core.writer.syncing and store.wal.synced_record == store.wal.last_record
    write_and_wait(store, 1)
    store.close()


@needs("signals")
def test_waiters_are_woken_when_a_sync_is_interrupted(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)

    def wait(interrupt: Callable[[], None]) -> None:
        while not store.core.writer.syncing:
            pass
        interrupt()
        store.flush()

    write_until_interrupted(store, wait)  # returns once the waiting thread has been woken
    write_and_wait(store, 1)
    store.close()


def first_write(store: Store) -> object:
    return store.transact("new", lambda txn: add(txn, "s", "first"))


def write_in_the_next_segment(store: Store) -> object:
    return store.transact("default", lambda txn: add(txn, "s", "x" * (SMALL // 2)))


def write_in_several_segments(store: Store) -> object:
    return store.transact("default", lambda txn: [add(txn, "s", f"{number}" * 99) for number in range(40)])


def write_with_a_deadline(store: Store) -> object:
    """Indexing the deadline runs Python code between the append and the end of the write."""
    return store.transact("default", lambda txn: expiry.put_deadline(txn, b"s\0", 2**60))


def fill_the_segment(store: Store) -> None:
    """Make the next write begin a segment. A write within one is compiled, so no signal handler runs during it."""
    while SMALL - store.wal.journal.tail.offset >= ROOM_FOR_A_STEP:
        store.transact("default", lambda txn: increment(txn, "c"))


def idempotent_write(store: Store) -> object:
    return store.writes.transact_once("default", Request("mine", b"same ops"), lambda txn: increment(txn, "asked"))


@pytest.mark.long
@pytest.mark.fault_matrix
@pytest.mark.parametrize("handler", [raise_interrupted, raise_broken_pipe, raise_stopped])
@pytest.mark.parametrize(
    "write",
    [
        first_write, write_in_the_next_segment, write_in_several_segments, write_with_a_deadline, idempotent_write,
        Store.flush,
    ],
)  # fmt: skip
def test_interrupt_at_any_point_keeps_memory_consistent_with_the_wal(
    write: Callable[[Store], object], handler: Callable[[], object]
) -> None:
    """Otherwise later writes would reuse dots, and an idempotent request would be applied twice."""
    for point in fault_points():
        disk, table = MemoryDisk(), MemoryMap()
        store = open_store_on(disk, table, segment_bytes=SMALL)
        publish(store)
        if write != first_write:
            store.transact("default", lambda txn: add(txn, "s", 0))
            fill_the_segment(store)
        was_interrupted = interrupted(point, lambda store=store: write(store), handler=handler)
        idempotent_write(store)
        write_in_the_next_segment(store)
        store.flush()
        assert store.wal.synced_record == store.wal.last_record
        buckets = store.buckets.names()
        states = [state_of(store, name) for name in buckets]
        assert sum(map(len, [state[1] for state in states])) == len(buckets)  # one actor per bucket
        store.abandon()
        again = open_store_on(disk, table, segment_bytes=SMALL)
        assert (again.buckets.names(), [state_of(again, name) for name in again.buckets.names()]) == (
            buckets,
            states,
        ), point
        assert idempotent_write(again).repeated  # type: ignore[attr-defined]
        if not was_interrupted:
            assert point > 10
            return


def apply_delta(store: Store, server: Store) -> object:
    return pull(store, server)


def install_snapshot(store: Store, server: Store) -> object:
    for part in delta_chunks(server, "default", {}, 1 << 20, 1 << 20):
        store.staging.add("default", server.buckets.clock("default"), store.applier.decode("default", part), b"")
    return store.installer.finish("default", [], server.buckets.clock("default"), {}, 0)


def full_resync(store: Store, server: Store) -> object:
    store.resync.begin("default")
    staged = [store.applier.decode("default", part) for part in delta_chunks(server, "default", {}, 1 << 20, 1 << 20)]
    return store.installer.replace(
        "default", staged, server.buckets.clock("default"), {}, 0, server.buckets.clock("default")
    )


def merge_a_backup(store: Store, server: Store) -> object:
    """The backup's register is older than a collected one, so the merge rewrites it with a local dot."""
    staged = [store.applier.decode("default", part) for part in delta_chunks(server, "default", {}, 1 << 20, 1 << 20)]
    return store.merger.merge("default", staged, server.buckets.clock("default"), {}, 0)


def found_cluster(store: Store, server: Store) -> object:
    return store.identity.publish(8)


def populated_server() -> Store:
    """Return a store with a few rows for others to replicate."""
    server = open_store_on(MemoryDisk(), MemoryMap(), seed=2)
    publish(server)
    server.transact("default", lambda txn: [set_register(txn, "theirs", 1), add(txn, "s", 1), increment(txn, "n")])
    return server


def store_with_gc_horizon(disk: MemoryDisk, table: MemoryMap) -> Store:
    """Return a store that has garbage-collected a register."""
    store = open_store_on(disk, table, new_cluster=True)
    publish(store)
    store.transact("default", lambda txn: [set_register(txn, f"mine-{each}", 1) for each in range(3)])
    store.transact("default", lambda txn: [add(txn, "s", 1), set_register(txn, "mine-2", None, delete=True)])
    store.gc.collect("default", store.buckets.clock("default"), 1 << 62)
    return store


@pytest.mark.fault_matrix
@pytest.mark.parametrize("take", [apply_delta, install_snapshot, full_resync, merge_a_backup, found_cluster])
@pytest.mark.long
def test_interrupt_while_applying_remote_data_keeps_memory_consistent_with_the_wal(take: Callable[..., object]) -> None:
    """Otherwise a write would reuse a merge's dot, or go to a bucket that recovery then replaces."""
    server = populated_server()
    for point in fault_points():
        disk, table = MemoryDisk(), MemoryMap()
        store = store_with_gc_horizon(disk, table)
        was_interrupted = interrupted(point, lambda store=store: take(store, server))
        later = range(0 if store.resync.is_pending("default") else 2)  # a bucket awaiting a resync takes no writes
        for number in later:
            store.transact("default", lambda txn, number=number: add(txn, "s", number))
        # This record overwrites any record that was written but interrupted before it was committed.
        store.identity.raise_start(store.identity.start)
        store.installer.finish_interrupted()  # as recovery does
        store.flush()
        check_invariants(store)
        cluster, state = store.identity.cluster(), state_of(store)
        assert {element("s", number) for number in later} <= state[0].keys()
        store.abandon()
        again = open_store_on(disk, table, new_cluster=True)
        assert (again.identity.cluster(), state_of(again)) == (cluster, state), point
        if not was_interrupted:
            assert point > 10
            return


@needs("signals")
@pytest.mark.parametrize("durability", ["each", "group"])
def test_signal_handler_can_write_and_flush(tmp_path: Path, durability: str) -> None:
    """A shutdown handler may do this wherever it interrupts, including in a sync on its own thread."""
    store = open_store(tmp_path / "s", durability=durability)
    write_and_wait(store, 1) if durability == "each" else store.flush()
    handled: list[int] = []
    here = threading.get_ident()

    def handle(number: int, frame: FrameType | None) -> None:
        store.transact("default", lambda txn: add(txn, "h", len(handled)))
        store.flush()
        assert store.wal.synced_record == store.wal.last_record
        handled.append(number)

    def disturb() -> None:
        for number in range(1, 31):
            while not store.core.writer.syncing:
                pass
            signal.pthread_kill(here, signal.SIGUSR1)
            while len(handled) < number:
                time.sleep(0.0005)

    thread = threading.Thread(target=disturb, daemon=True)
    before = signal.signal(signal.SIGUSR1, handle)
    try:
        thread.start()
        while thread.is_alive():
            store.transact("default", lambda txn: add(txn, "s", store.wal.last_record))
            store.flush()
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert not store.core.writer.syncing
    store.close()


def one_element(store: Store) -> object:
    """Add an element in one compiled call, as a handle does."""
    return Backend(store).write(orset.ADD, top("s", orset.CODE), values.encode_element("added"))


def two_elements(store: Store) -> object:
    """Add two elements, as a batch does."""
    operations = [(orset.ADD, top("s", orset.CODE), values.encode_element(number)) for number in (1, 2)]
    return store.transact("default", lambda txn: txn.run_fast(operations, 0))


def steps(store: Store) -> object:
    return [counter(store)[0].increment() for _ in range(4)]


def read_all(store: Store) -> object:
    return [(state_of(store, name), bucket_of(store, name).changed_since({})) for name in store.buckets.names()]


def sync(store: Store) -> None:
    store.wal.wait_durable(store.wal.last_record)


def request(store: Store) -> object:
    return store.writes.transact_once(
        "default", Request("of the handler", b"same ops"), lambda txn: add(txn, "h", "asked")
    )


HANDLER_WRITES: list[Callable[[Store], object]] = [
    lambda store: store.transact("default", lambda txn: [add(txn, "h", number) for number in range(3)]),
    lambda store: counter(store, "h")[0].increment(),
    lambda store: counter(store, "h")[0].increment(),  # skips the lock if it is free
    request,
]


@pytest.mark.fault_matrix
@pytest.mark.parametrize("caught", [True, False])
@pytest.mark.parametrize(
    "call",
    [first_write, write_in_the_next_segment, idempotent_write, one_element, steps, read_all, sync, Store.checkpoint],
)
@pytest.mark.long
def test_write_from_a_signal_handler_is_atomic_or_rejected(call: Callable[[Store], object], caught: bool) -> None:
    """The handler and the interrupted call must not use the same dots, or the store would fail to reopen."""
    server = populated_server()
    for point in fault_points():
        disk, table = MemoryDisk(), MemoryMap()
        store = open_store_on(disk, table, segment_bytes=SMALL)
        publish(store)
        if call != first_write:
            store.transact("default", lambda txn: add(txn, "s", 0))
            store.checkpoint()
            pull(store, server)
        made = [0] * len(HANDLER_WRITES)

        def handle(store: Store = store, made: list[int] = made) -> None:
            read_all(store)
            sync(store)
            for number, write in enumerate(HANDLER_WRITES):
                try:
                    write(store)
                    made[number] = 1
                except SignalMisuse:
                    if not caught:
                        raise

        was_interrupted, ended = True, False
        try:
            was_interrupted = interrupted(point, lambda store=store: call(store), handler=handle)
            ended = True
        except SignalMisuse:  # like Ctrl-C: the interrupted call may or may not have taken effect
            assert not caught and not any(made)
        assert made in ([0] * len(HANDLER_WRITES), [1] * len(HANDLER_WRITES)), point
        if ended:
            assert call != one_element or element("s", "added") in rows_of(store)
            assert call != steps or value(store) == 4
        write_in_the_next_segment(store)
        assert value(store, "h") == made[1] + made[2], point
        assert sum(key.startswith(b"h\0o") for key in rows_of(store)) == 3 * made[0] + made[3]
        store.flush()
        for name in store.buckets.names():
            check_invariants(store, name)
            assert bucket_of(store, name).synced == bucket_of(store, name).clock
        states = read_all(store)
        store.abandon()
        assert read_all(open_store_on(disk, table, segment_bytes=SMALL)) == states, point
        if not was_interrupted:
            return


@pytest.mark.long
@pytest.mark.parametrize("handler", [raise_interrupted, raise_timeout, raise_stopped])
@pytest.mark.parametrize("write", [first_write, one_element, steps, two_elements])
def test_listeners_are_notified_of_an_interrupted_write_that_took_effect(
    write: Callable[[Store], object], handler: Callable[[], object]
) -> None:
    """Watchers must not miss the write, and the handler's exception must not be counted as a listener failure."""
    for point in count(1):
        store = open_store_on(MemoryDisk(), MemoryMap())
        publish(store)
        store.transact("default", lambda txn: add(txn, "s", 0))
        store.checkpoint()
        notifier, notified, ended = ChangeNotifier(store), set[tuple[str, bytes]](), []

        def listen(bucket: str, keys: list[bytes], local: bool, notified: set[tuple[str, bytes]] = notified) -> None:
            notified.update((bucket, key) for key in keys)

        notifier.listen(listen)

        def run(store: Store = store, ended: list[object] = ended) -> None:
            ended.append(write(store))

        was_interrupted = interrupted(point, run, within=str(Path(crdtsync.__file__).parent), handler=handler)
        assert was_interrupted != bool(ended), point
        there = {(name, key) for name in store.buckets.names() for key in rows_of(store, name)}
        assert notified == there - {("default", element("s", 0))}, point
        if not was_interrupted:
            assert point > 10 and not store.counters["listener_failed"]
            return


def test_signal_at_the_end_of_a_wait_leaves_the_waiter_holding_the_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Acquiring the lock notifies listeners of lock-free increments, and that notification can be interrupted."""
    store = open_store_on(MemoryDisk(), MemoryMap())
    publish(store)
    store.core.on_change.append(lambda bucket, keys, local: None)
    handle, _ = counter(store)
    with store.lock:
        holds = store.lock._release_save()
        for _ in range(6):
            handle.increment()
        monkeypatch.setattr(store.core, "notify", lambda *change: raise_timeout())
        with pytest.raises(TimeIsUp):
            store.lock._acquire_restore(holds)
        monkeypatch.undo()
    assert value(store) == 6


@pytest.mark.parametrize("wait", [True, False])
def test_write_from_a_finalizer_during_a_write_is_rejected_on_any_thread(wait: bool) -> None:
    """The garbage collector can run a finalizer anywhere. Both writes would use the same dots, which peers reject."""
    store, refused = open_store_on(MemoryDisk(), MemoryMap()), []
    publish(store)

    class Closing:
        def __del__(self) -> None:
            for write in HANDLER_WRITES:
                with pytest.raises(SignalMisuse) as error:
                    write(store)
                refused.append(error)

    def ops(txn: Any) -> None:
        Closing()
        add(txn, "s", "written")

    with ThreadPoolExecutor(1) as pool:
        pool.submit(store.transact, "default", ops, wait).result()
        pool.submit(HANDLER_WRITES[0], store).result()
    assert len(refused) == len(HANDLER_WRITES) == store.counters["signal_misuse"]
    assert list(bucket_of(store).clock.values()) == [4] and len(rows_of(store)) == 4


def test_timeout_signal_during_a_header_write_propagates(monkeypatch: pytest.MonkeyPatch) -> None:
    """The timeout is an OSError, but must not be logged and swallowed like a disk error."""
    store = open_store_on(MemoryDisk(), MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))
    with monkeypatch.context() as patched, pytest.raises(TimeIsUp):
        patched.setattr(journal, "encode_synced", lambda synced: raise_timeout())
        store.flush()
    store.flush()
    assert not store.wal.failure()


@needs("signals")
def test_os_error_from_a_signal_handler_is_not_a_disk_error() -> None:
    """It must not fail the WAL, and ENOSPC from an application's own log must not be reported as DiskFull."""

    def raise_enospc() -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    disk = SlowDisk()
    store = open_store_on(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))
    with raising_signal(raise_broken_pipe) as disk.meanwhile, pytest.raises(PipeClosed):
        store.flush()
    disk.meanwhile = lambda: None
    store.flush()
    assert not store.wal.failure()
    with raising_signal(raise_enospc) as interrupt, pytest.raises(OSError, match="space"), full_disk("segment"):
        interrupt()


def test_signal_handler_can_read_the_event_log_during_another_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """A read indexes received rows in the event log. Nested reads must not drop rows that neither has indexed."""
    store = open_store_on(MemoryDisk(), MemoryMap())
    publish(store)
    server = populated_server()
    pull(store, server)
    bucket, enter = bucket_of(store), memtable.layer_log

    def enter_interrupted(*part: Any) -> None:
        enter(*part)
        monkeypatch.undo()
        assert len(bucket.changed_since({})) == 3

    monkeypatch.setattr(memtable, "layer_log", enter_interrupted)
    assert len(bucket.changed_since({})) == 3


def test_signal_misuse_during_a_large_write_does_not_fail_the_wal() -> None:
    """Half of the write's records are in the WAL at that point. The error must not fail the WAL like a full disk."""

    def handle() -> None:
        store.transact("default", lambda txn: add(txn, "h", 1))

    for point in count(20, 20):
        with closing(store := open_store_on(MemoryDisk(), MemoryMap(), segment_bytes=SMALL)):
            try:
                was_interrupted = interrupted(point, partial(write_in_several_segments, store), handler=handle)
            except SignalMisuse:
                assert not store.wal.failure(), point
            else:
                assert not was_interrupted and point > 200
                return


@pytest.mark.parametrize("held", [3, 30])
def test_interrupted_scan_does_not_corrupt_later_scans(held: int) -> None:
    """Keys written since the previous scan must be merged into the sorted index completely, and only once."""
    for point in count(1):
        store = open_store_on(MemoryDisk(), MemoryMap())
        store.transact("default", lambda txn: [add(txn, "s", number) for number in range(held)])
        bucket = bucket_of(store)
        bucket.scan(b"")
        store.transact("default", lambda txn: [add(txn, "s", held + number) for number in range(3)])
        was_interrupted = interrupted(
            point, lambda bucket=bucket: bucket.scan(b""), within=""
        )  # in the sorted list too
        assert [key for key, _ in bucket.scan(b"")] == sorted(element("s", number) for number in range(held + 3)), point
        if not was_interrupted:
            assert point > 10
            return


def test_interrupt_does_not_hide_a_failed_sync() -> None:
    """Ctrl-C arrives while the disk hangs and then fails. Other threads must not wait forever for that sync."""
    refused = False

    def refuse() -> None:
        nonlocal refused
        refused = True
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    for point in count(1):
        refused = False
        disk = SlowDisk()
        store = open_store_on(disk, MemoryMap())
        store.transact("default", lambda txn: add(txn, "s", 0))
        disk.meanwhile = refuse
        ended = False
        try:
            ended = not interrupted(point, store.flush, returns=False)
        except JournalFailed:
            ended = True
        assert not store.core.writer.syncing and bool(store.wal.failure()) == refused
        store.abandon()
        if ended:
            break


def test_interrupt_does_not_hide_a_failed_fast_path_sync(tmp_path: Path) -> None:
    for point in count(1):
        store = open_store(tmp_path / str(point), durability="each")
        write_and_wait(store, 2)
        store.transact("default", lambda txn: add(txn, "s", "last"), wait=False)
        make_syncs_fail(store)
        try:
            ended = not interrupted(point, store.core.writer.sync, returns=False)
        except JournalFailed:
            ended = True
        assert not store.core.writer.syncing and store.wal.failure()
        store.abandon()
        if ended:
            break


def test_interrupted_sync_clears_its_owner_thread() -> None:
    """With a stale owner, the thread's next sync would not wait for another thread's, and waiters would hang."""
    for point in count(1):
        store = open_store_on(MemoryDisk(), MemoryMap())
        store.transact("default", lambda txn: add(txn, "s", 0))
        ended = not interrupted(point, store.flush)
        assert not store.wal.syncer
        store.abandon()
        if ended:
            break


class InterruptedLock:
    """Wraps a store's lock, and calls `then` once, right after the next release."""

    def __init__(self, lock: Any) -> None:
        self.lock = lock
        self.then: Callable[[], None] | None = None

    def __enter__(self) -> None:
        self.lock.acquire()

    def __exit__(self, *_: object) -> None:
        self.lock.release()
        then, self.then = self.then, None
        if then is not None:
            then()


def test_second_interrupt_does_not_abort_the_sync_of_another_thread() -> None:
    """Ctrl-C aborts a sync, another thread starts the next, and a second Ctrl-C hits the cleanup of the first."""
    disk = SlowDisk()
    store = open_store_on(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))
    store.replace_lock(lock := InterruptedLock(store.lock))
    begun, resume = threading.Event(), threading.Event()
    other = threading.Thread(target=store.flush)

    def hang() -> None:
        begun.set()
        resume.wait(10.0)

    def again() -> None:
        disk.meanwhile = hang
        other.start()
        begun.wait(10.0)
        raise Interrupted

    def interrupt() -> None:
        lock.then = again
        raise Interrupted

    disk.meanwhile = interrupt
    with pytest.raises(Interrupted):
        store.flush()
    syncing = store.core.writer.syncing
    resume.set()
    other.join()
    assert syncing and not store.core.writer.syncing
    store.close()
