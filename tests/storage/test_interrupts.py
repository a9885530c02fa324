"""Signals whose handlers raise, as ^C does, in the middle of the store's work: what is journaled has happened."""

from __future__ import annotations

import errno
import os
import signal
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import crdtsync
from crdtsync import kernels
from crdtsync.datatypes import orset
from crdtsync.errors import JournalFailed, SignalMisuse
from crdtsync.kernels import pure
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
from tests.storage.helpers import (
    add,
    bucket_of,
    check_inner,
    element,
    increment,
    lacking,
    on_seams,
    open_store,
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
    a_signal_that_raises,
    interrupted,
    print_in_vain,
    run_out_of_time,
    stop,
    strike,
)
from tests.storage.test_runs import Backend, counter, value
from tests.storage.test_syncing import SMALL, SlowDisk, write_and_wait


def test_an_interrupt_while_a_sync_waits_for_the_lock_ends_the_sync() -> None:
    """What it was to make durable waits for the next one, which begins."""
    disk = SlowDisk()
    store = on_seams(disk, MemoryMap())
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
    with a_signal_that_raises() as interrupt, pytest.raises(Interrupted):
        store.flush()
    holder.join()
    bucket = store.buckets.get("default")
    assert not store.core.writer.syncing and bucket.unsynced == bucket.clock != bucket.synced
    store.flush()
    assert bucket.synced == bucket.clock and store.wal.synced_record == store.wal.last_record
    store.close()


def write_until_interrupted(store: Store, beside: Callable[[Callable[[], None]], None]) -> None:
    """Write and sync the short way; another thread runs `beside`, which gets what interrupts this one."""
    with a_signal_that_raises() as interrupt:
        thread = threading.Thread(target=beside, args=(interrupt,))
        thread.start()
        with pytest.raises(Interrupted):
            while True:
                store.transact("default", lambda txn: add(txn, "s", store.wal.last_record), wait=False)
                assert store.core.writer.sync()
    thread.join()


@pytest.mark.skipif(kernels.IMPLEMENTATION == "pure", reason="the pure kernels always go the long way")
def test_an_interrupt_on_the_short_way_comes_after_the_sync(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)
    sent = threading.Event()

    def hold(interrupt: Callable[[], None]) -> None:
        while not sent.is_set():
            if store.core.writer.syncing:
                with store.lock:
                    if store.core.writer.syncing:
                        time.sleep(0.05)  # whoever syncs is done with the disk, and waits for this thread
                        interrupt()
                        time.sleep(0.05)
                        sent.set()

    write_until_interrupted(store, hold)
    assert not store.core.writer.syncing and store.wal.synced_record == store.wal.last_record
    write_and_wait(store, 1)
    store.close()


@pytest.mark.skipif(kernels.IMPLEMENTATION == "pure", reason="the pure kernels always go the long way")
def test_who_waits_for_a_sync_that_is_interrupted_hears_of_its_end(tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", durability="each")
    write_and_wait(store, 2)

    def wait(interrupt: Callable[[], None]) -> None:
        while not store.core.writer.syncing:
            pass
        interrupt()
        store.flush()

    write_until_interrupted(store, wait)  # it returns when the other thread has been told
    write_and_wait(store, 1)
    store.close()


def first_write(store: Store) -> object:
    return store.transact("new", lambda txn: add(txn, "s", "first"))


def write_in_the_next_segment(store: Store) -> object:
    return store.transact("default", lambda txn: add(txn, "s", "x" * (SMALL // 2)))


def write_in_several_segments(store: Store) -> object:
    return store.transact("default", lambda txn: [add(txn, "s", f"{number}" * 99) for number in range(40)])


def answered_write(store: Store) -> object:
    return store.idempotency.transact_once("default", Request("mine", b"same ops"), lambda txn: increment(txn, "asked"))


@pytest.mark.parametrize("handler", [strike, print_in_vain, stop])
@pytest.mark.parametrize(
    "write", [first_write, write_in_the_next_segment, write_in_several_segments, answered_write, Store.flush]
)
def test_an_interrupt_at_any_moment_leaves_memory_as_the_journal_is(
    write: Callable[[Store], object], handler: Callable[[], object]
) -> None:
    """Else later writes would use the same dots, and a request would be carried out twice."""
    for point in count(1):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table, segment_bytes=SMALL)
        publish(store)
        if write != first_write:
            store.transact("default", lambda txn: add(txn, "s", 0))
        met = interrupted(point, lambda store=store: write(store), handler=handler)
        answered_write(store)
        write_in_the_next_segment(store)
        store.flush()
        assert store.wal.synced_record == store.wal.last_record
        buckets = store.buckets.names()
        states = [state_of(store, name) for name in buckets]
        assert sum(map(len, [state[1] for state in states])) == len(buckets)  # one actor a bucket
        store.abandon()
        again = on_seams(disk, table, segment_bytes=SMALL)
        assert (again.buckets.names(), [state_of(again, name) for name in again.buckets.names()]) == (
            buckets,
            states,
        ), point
        assert answered_write(again).repeated  # type: ignore[attr-defined]
        if not met:
            assert point > 10
            return


def test_an_interrupt_in_the_pure_kernels_leaves_memory_as_the_journal_is() -> None:
    """A row that had been written was in no listing."""
    folder = str(Path(pure.__file__).parent)
    for point in count(1):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table, segment_bytes=SMALL)
        store.transact("default", lambda txn: add(txn, "s", 0))
        met = interrupted(point, lambda store=store: write_in_the_next_segment(store), within=folder)
        store.transact("default", lambda txn: add(txn, "s", 1))
        store.flush()
        state = state_of(store)
        store.abandon()
        assert state_of(on_seams(disk, table, segment_bytes=SMALL)) == state, point
        if not met:
            return


def take_all(store: Store, server: Store) -> object:
    return pull(store, server)


def take_all_at_length(store: Store, server: Store) -> object:
    for part in lacking(server, "default", {}, 1 << 20, 1 << 20):
        store.staging.add("default", server.buckets.clock("default"), store.applier.decode("default", part), b"")
    return store.installer.finish("default", [], server.buckets.clock("default"), {}, 0)


def take_in_its_place(store: Store, server: Store) -> object:
    store.resync.begin("default")
    staged = [store.applier.decode("default", part) for part in lacking(server, "default", {}, 1 << 20, 1 << 20)]
    return store.installer.replace(
        "default", staged, server.buckets.clock("default"), {}, 0, server.buckets.clock("default")
    )


def merge_a_backup(store: Store, server: Store) -> object:
    """Its register is from before one that was collected here, so it is written again, with an event of our own."""
    staged = [store.applier.decode("default", part) for part in lacking(server, "default", {}, 1 << 20, 1 << 20)]
    return store.merger.merge("default", staged, server.buckets.clock("default"), {}, 0)


def found(store: Store, server: Store) -> object:
    return store.identity.publish(8)


def with_much() -> Store:
    """A store that others take from."""
    server = on_seams(MemoryDisk(), MemoryMap(), seed=2)
    publish(server)
    server.transact("default", lambda txn: [set_register(txn, "theirs", 1), add(txn, "s", 1), increment(txn, "n")])
    return server


def with_a_floor(disk: MemoryDisk, table: MemoryMap) -> Store:
    """A store that has collected a register."""
    store = on_seams(disk, table, new_cluster=True)
    publish(store)
    store.transact("default", lambda txn: [set_register(txn, f"mine-{each}", 1) for each in range(3)])
    store.transact("default", lambda txn: [add(txn, "s", 1), set_register(txn, "mine-2", None, delete=True)])
    store.gc.collect("default", store.buckets.clock("default"), 1 << 62)
    return store


@pytest.mark.parametrize("take", [take_all, take_all_at_length, take_in_its_place, merge_a_backup, found])
def test_an_interrupt_leaves_what_comes_from_elsewhere_as_the_journal_is(take: Callable[..., object]) -> None:
    """Else a write would use the dot of a merge, or go to a bucket that the next start finds replaced."""
    server = with_much()
    for point in count(1):
        disk, table = MemoryDisk(), MemoryMap()
        store = with_a_floor(disk, table)
        met = interrupted(point, lambda store=store: take(store, server))
        later = range(0 if store.resync.is_pending("default") else 2)  # nobody writes to what will be replaced
        for number in later:
            store.transact("default", lambda txn, number=number: add(txn, "s", number))
        store.identity.raise_start(
            store.identity.start
        )  # in the place of a record that was written, and cut off before it counted
        store.installer.finish_interrupted()  # as the next start does
        store.flush()
        check_inner(store)
        cluster, state = store.identity.cluster(), state_of(store)
        assert {element("s", number) for number in later} <= state[0].keys()
        store.abandon()
        again = on_seams(disk, table, new_cluster=True)
        assert (again.identity.cluster(), state_of(again)) == (cluster, state), point
        if not met:
            assert point > 10
            return


@pytest.mark.parametrize("durability", ["each", "group"])
def test_the_handler_of_a_signal_may_write_and_wait_for_the_disk(tmp_path: Path, durability: str) -> None:
    """As one that notes the end of the process does, whatever it interrupts: a sync of its own thread, too."""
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
    """As a handle adds it, in one compiled call."""
    return Backend(store).write(orset.ADD, top("s", orset.CODE), values.encode_element("added"))


def two_elements(store: Store) -> object:
    """As a batch adds them."""
    operations = [(orset.ADD, top("s", orset.CODE), values.encode_element(number)) for number in (1, 2)]
    return store.transact("default", lambda txn: txn.run_fast(operations, 0))


def steps(store: Store) -> object:
    return [counter(store)[0].increment() for _ in range(4)]


def look(store: Store) -> object:
    return [(state_of(store, name), bucket_of(store, name).changed_since({})) for name in store.buckets.names()]


def sync(store: Store) -> None:
    store.wal.wait_durable(store.wal.last_record)


def request(store: Store) -> object:
    return store.idempotency.transact_once(
        "default", Request("of the handler", b"same ops"), lambda txn: add(txn, "h", "asked")
    )


HANDLED: list[Callable[[Store], object]] = [
    lambda store: store.transact("default", lambda txn: [add(txn, "h", number) for number in range(3)]),
    lambda store: counter(store, "h")[0].increment(),
    lambda store: counter(store, "h")[0].increment(),  # without the lock, where that is free
    request,
]


@pytest.mark.parametrize("caught", [True, False])
@pytest.mark.parametrize(
    "call", [first_write, write_in_the_next_segment, answered_write, one_element, steps, look, sync, Store.checkpoint]
)
def test_what_the_handler_of_a_signal_writes_is_whole_or_refused(call: Callable[[Store], object], caught: bool) -> None:
    """Whatever it interrupts: both used the same dots, and the store refused its next start."""
    server = with_much()
    for point in count(1):
        disk, table = MemoryDisk(), MemoryMap()
        store = on_seams(disk, table, segment_bytes=SMALL)
        publish(store)
        if call != first_write:
            store.transact("default", lambda txn: add(txn, "s", 0))
            store.checkpoint()
            pull(store, server)
        made = [0] * len(HANDLED)

        def handle(store: Store = store, made: list[int] = made) -> None:
            look(store)
            sync(store)
            for number, write in enumerate(HANDLED):
                try:
                    write(store)
                    made[number] = 1
                except SignalMisuse:
                    if not caught:
                        raise

        met, ended = True, False
        try:
            met = interrupted(point, lambda store=store: call(store), handler=handle)
            ended = True
        except SignalMisuse:  # as ^C: what it has interrupted has happened, or not
            assert not caught and not any(made)
        assert made in ([0] * len(HANDLED), [1] * len(HANDLED)), point
        if ended:
            assert call != one_element or element("s", "added") in rows_of(store)
            assert call != steps or value(store) == 4
        write_in_the_next_segment(store)
        assert value(store, "h") == made[1] + made[2], point
        assert sum(key.startswith(b"h\0o") for key in rows_of(store)) == 3 * made[0] + made[3]
        store.flush()
        for name in store.buckets.names():
            check_inner(store, name)
            assert bucket_of(store, name).synced == bucket_of(store, name).clock
        states = look(store)
        store.abandon()
        assert look(on_seams(disk, table, segment_bytes=SMALL)) == states, point
        if not met:
            return


@pytest.mark.parametrize("handler", [strike, run_out_of_time, stop])
@pytest.mark.parametrize("write", [first_write, one_element, steps, two_elements])
def test_listeners_hear_of_an_interrupted_write_which_ends(
    write: Callable[[Store], object], handler: Callable[[], object]
) -> None:
    """A watcher never heard of it, and a time limit that ran out was taken for an error of the listener."""
    for point in count(1):
        store = on_seams(MemoryDisk(), MemoryMap())
        publish(store)
        store.transact("default", lambda txn: add(txn, "s", 0))
        store.checkpoint()
        notifier, told, ended = ChangeNotifier(store), set[tuple[str, bytes]](), []

        def listen(bucket: str, keys: list[bytes], local: bool, told: set[tuple[str, bytes]] = told) -> None:
            told.update((bucket, key) for key in keys)

        notifier.listen(listen)

        def run(store: Store = store, ended: list[object] = ended) -> None:
            ended.append(write(store))

        met = interrupted(point, run, within=str(Path(crdtsync.__file__).parent), handler=handler)
        assert met != bool(ended), point
        there = {(name, key) for name in store.buckets.names() for key in rows_of(store, name)}
        assert told == there - {("default", element("s", 0))}, point
        if not met:
            assert point > 10 and not store.counters["listener_failed"]
            return


@pytest.mark.skipif(kernels.IMPLEMENTATION == "pure", reason="the pure kernels always go the long way")
def test_a_signal_as_a_wait_ends_leaves_the_lock_with_who_waited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever takes the lock tells of the steps that were made without it."""
    store = on_seams(MemoryDisk(), MemoryMap())
    publish(store)
    store.core.on_change.append(lambda bucket, keys, local: None)
    handle, _ = counter(store)
    with store.lock:
        holds = store.lock._release_save()
        for _ in range(6):
            handle.increment()
        monkeypatch.setattr(store.core, "notify", lambda *change: run_out_of_time())
        with pytest.raises(TimeIsUp):
            store.lock._acquire_restore(holds)
        monkeypatch.undo()
    assert value(store) == 6


@pytest.mark.parametrize("wait", [True, False])
def test_what_a_finalizer_writes_in_the_middle_of_a_write_is_refused_on_any_thread(wait: bool) -> None:
    """The garbage collector runs them wherever it is.  Both used the same dots, and peers refused one of them."""
    store, refused = on_seams(MemoryDisk(), MemoryMap()), []
    publish(store)

    class Closing:
        def __del__(self) -> None:
            for write in HANDLED:
                with pytest.raises(SignalMisuse) as error:
                    write(store)
                refused.append(error)

    def ops(txn: Any) -> None:
        Closing()
        add(txn, "s", "written")

    with ThreadPoolExecutor(1) as pool:
        pool.submit(store.transact, "default", ops, wait).result()
        pool.submit(HANDLED[0], store).result()
    assert len(refused) == len(HANDLED) == store.counters["signal_misuse"]
    assert list(bucket_of(store).clock.values()) == [4] and len(rows_of(store)) == 4


def test_a_time_limit_that_runs_out_as_the_header_is_written_ends_the_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """It passed for an error of the disk, which is logged there, and the program went on without a limit."""
    store = on_seams(MemoryDisk(), MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))
    with monkeypatch.context() as patched, pytest.raises(TimeIsUp):
        patched.setattr(journal, "encode_synced", lambda synced: run_out_of_time())
        store.flush()
    store.flush()
    assert not store.wal.failure()


def test_what_a_handler_cannot_write_is_no_error_of_the_disk() -> None:
    """It ended all writing.  No space for a program's own log passed for none in the journal."""

    def log_in_vain() -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    disk = SlowDisk()
    store = on_seams(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))
    with a_signal_that_raises(print_in_vain) as disk.meanwhile, pytest.raises(PipeClosed):
        store.flush()
    disk.meanwhile = lambda: None
    store.flush()
    assert not store.wal.failure()
    with a_signal_that_raises(log_in_vain) as interrupt, pytest.raises(OSError, match="space"), full_disk("segment"):
        interrupt()


def test_the_handler_of_a_signal_may_read_the_log_in_the_middle_of_a_reading(monkeypatch: pytest.MonkeyPatch) -> None:
    """What has arrived comes into the log then: each of the two took some of it out that neither had entered."""
    store = on_seams(MemoryDisk(), MemoryMap())
    publish(store)
    server = with_much()
    pull(store, server)
    bucket, enter = bucket_of(store), memtable.layer_log

    def enter_interrupted(*part: Any) -> None:
        enter(*part)
        monkeypatch.undo()
        assert len(bucket.changed_since({})) == 3

    monkeypatch.setattr(memtable, "layer_log", enter_interrupted)
    assert len(bucket.changed_since({})) == 3


def test_a_refusal_that_leaves_the_handler_of_a_signal_lets_a_large_write_end() -> None:
    """Half of its records are in the journal: it passed for a disk that has filled up, and ended all writing."""

    def handle() -> None:
        store.transact("default", lambda txn: add(txn, "h", 1))

    for point in range(200, 600, 40):
        store = on_seams(MemoryDisk(), MemoryMap(), segment_bytes=SMALL)
        with pytest.raises(SignalMisuse):
            interrupted(point, lambda store=store: write_in_several_segments(store), handler=handle)
        assert not store.wal.failure()
        store.close()


@pytest.mark.parametrize("held", [3, 30])
def test_an_interrupt_in_a_listing_leaves_the_later_ones_whole(held: int) -> None:
    """What has been written since the last one was sorted into the keys in part, or twice."""
    for point in count(1):
        store = on_seams(MemoryDisk(), MemoryMap())
        store.transact("default", lambda txn: [add(txn, "s", number) for number in range(held)])
        bucket = bucket_of(store)
        bucket.scan(b"")
        store.transact("default", lambda txn: [add(txn, "s", held + number) for number in range(3)])
        met = interrupted(point, lambda bucket=bucket: bucket.scan(b""), within="/")  # in the sorted list, too
        assert [key for key, _ in bucket.scan(b"")] == sorted(element("s", number) for number in range(held + 3)), point
        if not met:
            assert point > 10
            return


def test_a_sync_that_the_disk_refuses_is_never_forgotten_for_an_interrupt() -> None:
    """^C while a disk hangs, which then refuses: others waited for the end of that sync for ever."""
    refused = False

    def refuse() -> None:
        nonlocal refused
        refused = True
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    for point in count(1):
        refused = False
        disk = SlowDisk()
        store = on_seams(disk, MemoryMap())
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


@pytest.mark.skipif(kernels.IMPLEMENTATION == "pure", reason="the pure kernels always go the long way")
def test_a_refused_sync_on_the_short_way_is_never_forgotten_for_an_interrupt(tmp_path: Path) -> None:
    for point in count(1):
        store = open_store(tmp_path / str(point), durability="each")
        write_and_wait(store, 2)
        store.transact("default", lambda txn: add(txn, "s", "last"), wait=False)
        reading, writing = os.pipe()
        os.dup2(reading, store.wal.journal._segment.file)  # type: ignore[attr-defined]  # which nothing can sync
        os.close(reading)
        os.close(writing)
        try:
            ended = not interrupted(point, store.core.writer.sync, returns=False)
        except JournalFailed:
            ended = True
        assert not store.core.writer.syncing and store.wal.failure()
        store.abandon()
        if ended:
            break


def test_no_sync_is_taken_for_that_of_a_thread_whose_own_was_interrupted() -> None:
    """Its next one did not wait for that of another thread, and left everybody waiting for its own, which was over."""
    for point in count(1):
        store = on_seams(MemoryDisk(), MemoryMap())
        store.transact("default", lambda txn: add(txn, "s", 0))
        ended = not interrupted(point, store.flush)
        assert not store.wal.syncer
        store.abandon()
        if ended:
            break


class InterruptedLock:
    """The lock of a store; what is to happen right after it has been let go of, once, does."""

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


def test_a_second_interrupt_does_not_end_the_sync_of_another_thread() -> None:
    """^C ends a sync, another thread begins the next one, and ^C comes again while the first one is tidied up."""
    disk = SlowDisk()
    store = on_seams(disk, MemoryMap())
    store.transact("default", lambda txn: add(txn, "s", 0))
    store.replace_lock(lock := InterruptedLock(store.lock))
    begun, go_on = threading.Event(), threading.Event()
    other = threading.Thread(target=store.flush)

    def hang() -> None:
        begun.set()
        go_on.wait(10.0)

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
    go_on.set()
    other.join()
    assert syncing and not store.core.writer.syncing
    store.close()
