"""Answers a small call on the thread that has read it, since a turn of the event loop would cost more than the call.

The code that answers is that of the method's handler. A call that needs access control or a long wait is left to that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from crdtsync.service.workers import SPLIT_BYTES
from crdtsync.sharing.frames import END, ERROR, MESSAGE, frame

if TYPE_CHECKING:
    from crdtsync.access.registry import Registry
    from crdtsync.node.local import LocalReplica
    from crdtsync.service.interceptor import Interceptor

LOCK_WAIT = 0.002  # seconds; background work holds the store's lock in slices that are mostly shorter
Attempt = Callable[[bytes], bytes | None]  # answers a request, or returns None so that the handler does


def at_once(
    local: LocalReplica, calls: Interceptor, registry: Registry, name: str, answer: Attempt, writes: bool,
    streams: bool = False,
) -> Attempt:  # fmt: skip
    """Wrap `answer`, which gets the store's lock and returns the only response. The result returns its frames."""
    stats, lock, writer = calls.stats_by_method[name], local.store.lock, local.store.core.writer
    always_sync = local.config.durability == "each"

    def attempt(request: bytes) -> bytes | None:
        waits = writes and (always_sync or writer.dirty >= writer.dirty_max)
        if waits or calls.stopping or registry.policy.enabled or len(request) > SPLIT_BYTES:
            return None
        if not lock.acquire(True, LOCK_WAIT):
            return None
        try:
            if (response := answer(request)) is None:
                return None
            last = frame(MESSAGE, response) + frame(END) if streams else frame(END, response)
        except Exception as error:
            stats.errors += 1
            last = frame(ERROR, calls.record_error(error).SerializeToString())
        finally:
            lock.release()
        stats.calls += 1
        return last

    return attempt
