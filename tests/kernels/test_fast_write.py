"""The store lock, the write signal and the wall clock."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable
from types import FrameType, SimpleNamespace
from typing import Any

import pytest

from crdtsync import kernels
from tests.platforms.marks import needs


@pytest.fixture
def lock() -> Any:
    core = SimpleNamespace(hybrid=None, appended=kernels.Signal(), named={}, on_change=[])
    return kernels.Writer(core, 1, 1, 1, False).lock


def on_other_thread(call: Callable[[], Any]) -> Any:
    """Run a call on another thread and return its result."""
    found: list[Any] = []
    thread = threading.Thread(target=lambda: found.append(call()))
    thread.start()
    thread.join()
    return found[0]


def test_the_lock_is_reentrant(lock: Any) -> None:
    assert lock.acquire() and lock.acquire(timeout=5) and lock.acquire(False)
    for _ in range(3):
        assert lock._is_owned() and not on_other_thread(lock._is_owned)
        assert not on_other_thread(lambda: lock.acquire(False)) and not on_other_thread(
            lambda: lock.acquire(timeout=0.01)
        )
        lock.release()
    assert not lock._is_owned()
    assert on_other_thread(lambda: (lock.acquire(False), lock.release())) == (True, None)


def test_any_thread_sees_whether_the_lock_is_held(lock: Any) -> None:
    """From Python 3.14 on, RLock has `locked()` and Condition requires it."""
    assert not lock.locked()
    with lock, lock:
        assert lock.locked() and on_other_thread(lock.locked)
    assert not lock.locked()


def test_only_the_owner_can_release_the_lock(lock: Any) -> None:
    def release() -> str:
        with pytest.raises(RuntimeError, match="un-acquired"):
            lock.release()
        return "refused"

    assert release() == "refused"
    with lock:
        assert on_other_thread(release) == "refused" and lock._is_owned()
    assert release() == "refused"


def test_invalid_timeouts_are_refused(lock: Any) -> None:
    for arguments in ((False, 1), (True, -2)):
        with pytest.raises(ValueError, match=r"timeout|blocking"):
            lock.acquire(*arguments)
    assert not lock._is_owned()


def test_threads_exclude_each_other(lock: Any) -> None:
    inside, most, counted = [0], [0], [0]

    def work() -> None:
        for _ in range(300):
            with lock, lock:
                inside[0] += 1
                most[0] = max(most[0], inside[0])
                time.sleep(0)  # yields to the other threads
                counted[0] += 1
                inside[0] -= 1

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (most[0], counted[0], lock._is_owned()) == (1, 1200, False)


def test_a_condition_releases_and_restores_a_recursive_lock(lock: Any) -> None:
    condition, ready = threading.Condition(lock), []

    def notify() -> bool:
        with condition:
            ready.append(1)
            condition.notify_all()
        return True

    with lock, condition:
        thread = threading.Thread(target=notify)
        thread.start()
        assert condition.wait_for(lambda: ready, timeout=30)
        assert lock._is_owned()
        thread.join()
    assert not lock._is_owned() and on_other_thread(lambda: (lock.acquire(False), lock.release())) == (True, None)


@needs("signals")
def test_an_os_signal_interrupts_acquire(lock: Any) -> None:
    class Interrupted(Exception):
        pass

    def interrupt(number: int, frame: FrameType | None) -> None:
        raise Interrupted

    taken, done = threading.Event(), threading.Event()

    def hold() -> None:
        with lock:
            taken.set()
            done.wait(60)

    holder = threading.Thread(target=hold)
    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        holder.start()
        taken.wait()
        threading.Timer(0.05, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1)).start()
        with pytest.raises(Interrupted):
            lock.acquire()
        assert not lock._is_owned()
    finally:
        signal.signal(signal.SIGUSR1, before)
        done.set()
        holder.join()
    assert lock.acquire(timeout=30)
    lock.release()


@needs("signals")
def test_an_interrupted_condition_wait_reacquires_the_lock(lock: Any) -> None:
    class Interrupted(Exception):
        pass

    def interrupt(number: int, frame: FrameType | None) -> None:
        raise Interrupted

    condition, here = threading.Condition(lock), threading.get_ident()

    def hold() -> None:
        with lock:
            for _ in range(2):  # the second signal arrives while the waiter reacquires the lock
                signal.pthread_kill(here, signal.SIGUSR1)
                time.sleep(0.05)

    holder = threading.Thread(target=hold)
    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with pytest.raises(Interrupted), condition:
            holder.start()
            condition.wait()
    finally:
        signal.signal(signal.SIGUSR1, before)
        holder.join()
    assert not lock._is_owned() and on_other_thread(lambda: (lock.acquire(False), lock.release())) == (True, None)


def test_setting_the_write_signal_wakes_its_waiter() -> None:
    woken, returned = kernels.Signal(), threading.Event()

    def wait() -> None:
        woken.wait()
        returned.set()

    thread = threading.Thread(target=wait)
    thread.start()
    assert not woken.up
    woken.set()
    assert returned.wait(30) and woken.up
    thread.join()
    woken.wait()  # stays set until it is cleared
    woken.clear()
    woken.wait(0.001)
    assert not woken.up


def test_wall_ms_is_the_system_time() -> None:
    before = time.time_ns() // 1_000_000
    now = kernels.wall_ms()
    assert before <= now <= time.time_ns() // 1_000_000
