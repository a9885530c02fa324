"""The event loop that all gRPC transports in a process share, on one background thread.

grpc.aio delivers completions to every loop that has ever used it, so with one loop per transport every message would
wake them all. The thread is a daemon that lives as long as the process and costs nothing while idle.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from typing import Any

from crdtsync.errors import ConfigError, Forked
from crdtsync.portable import patched_by_gevent

log = logging.getLogger("crdtsync.transport")

LOOP_THREAD = "crdtsync-transport"

_lock = threading.Lock()
_shared: tuple[int, asyncio.AbstractEventLoop] | None = None  # (pid, loop)


def check_process() -> None:
    """Raise where gRPC would hang: ConfigError under gevent, Forked in the child of a process that has started it."""
    if patched_by_gevent("threading") or patched_by_gevent("selectors"):
        raise ConfigError(
            "listen=, serve() and the asyncio client do not work in a process that gevent has monkey-patched.",
            hint="Run the node with `crdtsync start` and use crdtsync.connect(), which works under gevent.",
        )
    if _shared is not None and _shared[0] != os.getpid():
        raise Forked("This process was forked from one that opened a node with listen=: gRPC does not survive a fork.")


def shared_loop() -> asyncio.AbstractEventLoop:
    """Return the shared loop, starting it on first use."""
    global _shared
    check_process()
    with _lock:
        if _shared is None:
            loop = asyncio.new_event_loop()
            loop.set_exception_handler(_log_error)
            threading.Thread(target=_run, args=(loop,), name=LOOP_THREAD, daemon=True).start()
            _shared = (os.getpid(), loop)
        return _shared[1]


def _run(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    loop.run_forever()


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an unhandled loop error. Ignore the harmless one raised when another loop took a gRPC completion first."""
    error = context.get("exception")
    if isinstance(error, BlockingIOError) and "PollerCompletionQueue" in str(context.get("handle", "")):
        return
    log.error("Unhandled error in the transport's event loop: %s", context.get("message"), exc_info=error)
