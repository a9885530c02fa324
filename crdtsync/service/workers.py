"""Decides whether a call's work runs on the event loop or on a thread.

The loop also carries the replication of every node in the process, so it must not block. Small work runs on the loop
when the store's lock is free, which is cheaper than a thread handoff; the rest goes to thread pools. Calls that wait
for the disk hold no thread, and share one sync.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from crdtsync.errors import Closed
from crdtsync.support.threads import ThreadPool
from crdtsync.transport.loop import shared_mailbox

if TYPE_CHECKING:
    from crdtsync.node.local import LocalReplica

T = TypeVar("T")
INLINE_BYTES = 8 * 1024  # requests up to this size take a millisecond or two at most, so they run on the loop
SPLIT_BYTES = 32 * 1024  # a request up to this size may also run there, if it is only its values that are large


class Workers:
    """The thread pools and the group commit of one server."""

    def __init__(self, local: LocalReplica, threads: int) -> None:
        self._store = local.store
        self._pool = ThreadPool(threads, "crdtsync-service")
        self._admin_pool = ThreadPool(threads, "crdtsync-admin")
        self._waiting_pool = ThreadPool(threads, "crdtsync-waiting")
        self._query_pool = ThreadPool(threads, "crdtsync-sql")
        self._exchange_pool = ThreadPool(threads, "crdtsync-exchange")
        # (WAL record, future that is set once it is on disk)
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self._is_syncing = False

    async def run(self, call: Callable[..., T], *arguments: Any) -> T:
        """Run on a worker thread."""
        return await _start(self._pool, call, *arguments)

    async def run_admin(self, call: Callable[..., T], *arguments: Any) -> T:
        """Run on an admin thread. Admin calls can be slow."""
        return await _start(self._admin_pool, call, *arguments)

    async def run_waiting(self, call: Callable[..., T], *arguments: Any) -> T:
        """Run on a thread reserved for calls that wait long, as for other nodes, so that admin calls go on."""
        return await _start(self._waiting_pool, call, *arguments)

    async def run_query(self, call: Callable[..., T], *arguments: Any) -> T:
        """Run on a thread reserved for SQL queries, so that slow ones hold up no other call."""
        return await _start(self._query_pool, call, *arguments)

    async def run_exchange(self, call: Callable[[], T]) -> T:
        """Run on a thread reserved for `sync_now`, which any user may call and which waits while offline."""
        return await _start(self._exchange_pool, call)

    async def create(self, creating: Coroutine[Any, Any, T], undo: Callable[[T], object]) -> T:
        """Await a resource that a thread is creating. If the caller is cancelled, `undo` releases it once it exists."""
        future = asyncio.ensure_future(creating)

        def release(done: asyncio.Future[T]) -> None:
            if not done.cancelled() and done.exception() is None:
                undo(done.result())

        try:
            return await asyncio.shield(future)
        except asyncio.CancelledError:
            future.add_done_callback(release)
            raise

    async def run_by_size(self, size: int, call: Callable[..., T], *arguments: Any) -> T:
        """Run work on `size` bytes that does not touch the store: inline if it is small, else on a thread."""
        if size <= INLINE_BYTES:
            return call(*arguments)
        return await self.run(call, *arguments)

    async def run_short(self, call: Callable[..., T], *arguments: Any) -> T:
        """Run a short store operation: inline if the lock is free and there is no backpressure, else on a thread.

        `call` may run with the store's lock held, so a write must pass `wait=False`.
        """
        store = self._store
        if store.lock.acquire(blocking=False):
            try:
                if store.core.dirty < store.config.dirty_bytes_max:
                    return call(*arguments)
            finally:
                store.lock.release()
        return await self.run(call, *arguments)

    async def durable(self) -> None:
        """Wait until everything written so far is on disk. Raises JournalFailed or Closed."""
        record = self._store.wal.last_record
        if self._store.wal.synced_record >= record:
            return
        waiting = asyncio.get_running_loop().create_future()
        self._waiting.append((record, waiting))
        if not self._is_syncing:
            self._sync()
        await waiting

    def _sync(self) -> None:
        """Begin one sync for all current waiters. The next begins when it has ended."""
        waiters, self._waiting = self._waiting, []
        try:
            syncing = _start(self._pool, self._store.wal.wait_durable, max(record for record, _ in waiters))
        except RuntimeError as error:  # the server has stopped, or there is no thread
            _resolve(waiters, error)
        else:
            self._is_syncing = True
            syncing.add_done_callback(partial(self._synced, waiters))

    def _synced(self, waiters: list[tuple[int, asyncio.Future[None]]], syncing: asyncio.Future[None]) -> None:
        self._is_syncing = False
        _resolve(waiters, Closed("The server has stopped.") if syncing.cancelled() else syncing.exception())
        if self._waiting:
            self._sync()

    def stop(self) -> None:
        """Cancel queued work. Running work finishes by itself."""
        self._pool.shutdown(wait=False, cancel_futures=True)
        self._admin_pool.shutdown(wait=False, cancel_futures=True)
        self._waiting_pool.shutdown(wait=False, cancel_futures=True)
        self._query_pool.shutdown(wait=False, cancel_futures=True)
        self._exchange_pool.shutdown(wait=False, cancel_futures=True)


class _Handover:
    """Passes the outcome of a thread's call to a future of the shared loop, for less than `run_in_executor` costs."""

    def __init__(self, future: asyncio.Future[Any]) -> None:
        self._future, self._on_loop = future, shared_mailbox().call_soon

    def set_running_or_notify_cancel(self) -> bool:
        return not self._future.cancelled()

    def set_result(self, result: Any) -> None:
        self._on_loop(partial(self._settle, self._future.set_result, result))

    def set_exception(self, error: BaseException) -> None:
        if isinstance(error, StopIteration):  # which a future refuses, so that the call would never end
            error = RuntimeError(repr(error))
        self._on_loop(partial(self._settle, self._future.set_exception, error))

    def cancel(self) -> None:
        self._on_loop(partial(self._settle, self._future.cancel, None))

    def _settle(self, settle: Callable[[Any], object], outcome: object) -> None:
        if not self._future.cancelled():
            settle(outcome)


def _start(pool: ThreadPool, call: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
    future = asyncio.get_running_loop().create_future()
    pool.enqueue(_Handover(future), partial(call, *arguments))
    return future


def _resolve(waiters: list[tuple[int, asyncio.Future[None]]], error: BaseException | None) -> None:
    for _, waiting in waiters:
        if waiting.done():
            continue
        if error is None:
            waiting.set_result(None)
        else:
            waiting.set_exception(error)
