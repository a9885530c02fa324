"""Refuses a pooler that shares sessions between its clients, before the hub has set anything in one.

The hub depends on settings, prepared statements and advisory locks of its session.  Other clients would get them.

A proxy makes up the process id that it tells its client.  Not every proxy is a pooler: Neon's, for one, gives each
client a session that ends with it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from typing import Any, NamedTuple

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.waiting import looks

TRUSTED_SECONDS = 60  # before a proxy that keeps sessions apart is tried again, which takes a second connection
ROUNDS = 3
END_SECONDS = 1.0  # for a session to end after its client has gone


class Proxy(NamedTuple):
    """One that keeps its clients' sessions apart."""

    trusted_until: float
    reuses_sessions: bool


_proxies: dict[tuple[object, ...], Proxy] = {}  # by `_address`


def _address(connection: Any) -> tuple[object, ...]:
    info = connection.info
    return info.host, info.port, info.dbname, info.user


def reuses_sessions(connection: Any) -> bool:
    """Whether a proxy may later give a session to another client.  It knows what `require_own_session` found."""
    proxy = _proxies.get(_address(connection))
    return proxy is None or proxy.reuses_sessions


def require_own_session(
    connection: Any, open_another: Callable[[], Any], spare_place: Callable[[], AbstractContextManager[bool]]
) -> None:
    """Test the proxy of a connection.  Raises Unavailable.  Both connections are in autocommit mode.

    Without room for a second connection, the test that the pool's other sessions have passed stands.
    """
    proxy = _proxies.get(_address(connection))
    if proxy is None or time.monotonic() >= proxy.trusted_until:
        with spare_place() as has_room:
            if has_room or proxy is None:
                _test(connection, open_another)


def _test(connection: Any, open_another: Callable[[], Any]) -> None:
    with closing(open_another()) as other:
        if _share_sessions(connection, other):
            _proxies.pop(_address(connection), None)
            raise Unavailable(
                "The address is that of a pooler in transaction mode, whose other clients would get the hub's "
                "settings. In `dsn`, name the server itself, or a pool with pool_mode = session. On Neon, that is "
                "the host without -pooler."
            )
        process = _process_id(other)
    has_ended = any(not _is_running(connection, process) for _ in looks(END_SECONDS))
    _proxies[_address(connection)] = Proxy(time.monotonic() + TRUSTED_SECONDS, reuses_sessions=not has_ended)


def _is_running(connection: Any, process: int) -> bool:
    cursor = connection.cursor()
    cursor.execute("SELECT EXISTS (SELECT FROM pg_stat_get_activity(%s))", (process,))
    return bool(cursor.fetchone()[0])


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
