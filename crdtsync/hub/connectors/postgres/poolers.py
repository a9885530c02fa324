"""Refuses a pooler that shares sessions between its clients, before the hub has set anything in one.

The hub depends on settings, prepared statements and advisory locks of its session.  Other clients would get them.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from typing import Any

from crdtsync.hub.connector import Unavailable

TRUSTED_SECONDS = 60  # before a proxy that keeps sessions apart is tried again, which takes a second connection
ROUNDS = 3

_trusted_until: dict[str, float] = {}  # by `dsn`


def is_proxied(connection: Any) -> bool:
    """A pooler makes up the process id that it tells its client."""
    return _process_id(connection) != int(connection.info.backend_pid)


def require_own_session(connection: Any, open_another: Callable[[], Any]) -> None:
    """Raises Unavailable.  Both connections are in autocommit mode."""
    if time.monotonic() < _trusted_until.get(connection.dsn, 0) or not is_proxied(connection):
        return
    with closing(open_another()) as other:
        if _share_sessions(connection, other):
            raise Unavailable(
                "The address is that of a pooler in transaction mode, whose other clients would get the hub's "
                "settings. In `dsn`, name the server itself, or a pool with pool_mode = session."
            )
    _trusted_until[connection.dsn] = time.monotonic() + TRUSTED_SECONDS


def _share_sessions(first: Any, second: Any) -> bool:
    """Whether a client's session changes, or serves the other too."""
    seen: dict[Any, set[int]] = {first: set(), second: set()}
    for connection in seen:
        # Some proxies keep a session for a client once it has set something.  This changes nothing.
        name = connection.info.parameter_status("application_name") or ""
        connection.cursor().execute("SET application_name = %s", (name,))
    for connection in (first, first, second, second) * ROUNDS:
        seen[connection].add(_process_id(connection))
    return len(seen[first]) > 1 or len(seen[second]) > 1 or seen[first] == seen[second]


def _process_id(connection: Any) -> int:
    cursor = connection.cursor()
    cursor.execute("SELECT pg_backend_pid()")
    return int(cursor.fetchone()[0])
