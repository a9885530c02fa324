"""Thread pools that keep working after the main thread has ended.

`ThreadPoolExecutor`, and so `asyncio.to_thread`, refuses new work from that moment, although other threads may keep the
process alive for days. These pools use daemon threads and no exit hook, so they never delay or disturb an exit.
"""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, ParamSpec, Protocol, TypeVar

from crdtsync.support.portable.processes import after_fork_in_child, notice_fork

P = ParamSpec("P")
T = TypeVar("T")
SHARED_THREADS = 32  # the upper limit of asyncio's default executor


class Outcome(Protocol):
    """Where a pool reports on a call: the part of `Future` that an executor uses."""

    def set_running_or_notify_cancel(self) -> bool: ...

    def set_result(self, result: Any, /) -> None: ...

    def set_exception(self, error: BaseException, /) -> None: ...

    def cancel(self) -> object: ...


class ThreadPool(Executor):
    """An executor that starts up to `size` daemon threads on demand."""

    def __init__(self, size: int, name: str) -> None:
        self._size, self._name = size, name
        self._lock = threading.RLock()
        self._queue: SimpleQueue[tuple[Outcome, Callable[[], Any]] | None] = SimpleQueue()  # None ends a thread
        self._threads: list[threading.Thread] = []
        self._unfinished = 0  # calls that are queued or running
        self._closed = False

    def submit(self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Queue a call. Raises RuntimeError after `shutdown`, or if the first thread cannot be started."""
        future: Future[T] = Future()
        self.enqueue(future, partial(call, *args, **kwargs))
        return future

    def enqueue(self, outcome: Outcome, call: Callable[[], Any]) -> None:
        """Like `submit`, for a caller that has its own way to wait."""
        with self._lock:
            if self._closed:
                raise RuntimeError(f"The thread pool {self._name} has been shut down.")
            if self._unfinished >= len(self._threads) < self._size:
                self._add_thread()
            self._unfinished += 1
            self._queue.put((outcome, call))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls; the threads end once the queue is empty."""
        with self._lock, suppress(Empty):
            self._closed = True
            while cancel_futures:
                if (queued := self._queue.get_nowait()) is not None:
                    queued[0].cancel()
        for _ in self._threads:
            self._queue.put(None)
        if wait:
            for thread in self._threads:
                thread.join()

    def _add_thread(self) -> None:
        thread = threading.Thread(target=self._work, name=f"{self._name}_{len(self._threads)}", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # a thread limit, or Python 3.12 and later during exit
            if not self._threads:
                raise
        else:
            self._threads.append(thread)

    def _work(self) -> None:
        while self._run_next():
            with self._lock:
                self._unfinished -= 1

    def _run_next(self) -> bool:
        """Run one call. This is a separate frame so that an idle thread keeps no reference to its last call."""
        if (queued := self._queue.get()) is None:
            return False
        outcome, call = queued
        if outcome.set_running_or_notify_cancel():
            try:
                outcome.set_result(call())
            except BaseException as error:
                outcome.set_exception(error)
                del queued, outcome, call  # the traceback refers to this frame: avoid a reference cycle
        return True


def run_in_thread(call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Future[T]:
    """Run a call like `asyncio.to_thread` does, but on the process-wide shared pool."""
    notice_fork()
    bound = partial(call, *args, **kwargs)
    return asyncio.get_running_loop().run_in_executor(_shared, contextvars.copy_context().run, bound)


def to_thread(call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Future[T]:
    """Run an application's call on the loop's default executor, which `asyncio.run` waits for.

    Falls back to the shared pool once that executor has shut down.
    """
    bound = partial(call, *args, **kwargs)
    try:
        return asyncio.get_running_loop().run_in_executor(None, contextvars.copy_context().run, bound)
    except RuntimeError as error:
        if "shutdown" not in str(error):  # after any other error the call may have been queued
            raise
        return run_in_thread(bound)


def _replace_shared_pool() -> None:
    """Give a forked child a new pool, because it has none of its parent's threads."""
    global _shared
    _shared = ThreadPool(SHARED_THREADS, "crdtsync-worker")


_shared = ThreadPool(SHARED_THREADS, "crdtsync-worker")
after_fork_in_child(_replace_shared_pool)
