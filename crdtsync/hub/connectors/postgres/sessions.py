"""Opens a session, and sets it up in one request."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, NamedTuple

import psycopg2
from psycopg2 import extensions

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.postgres import guards, poolers
from crdtsync.hub.connectors.postgres.delivery_numbers import MAY_RUN_BLOCKS
from crdtsync.hub.connectors.postgres.settings import Settings
from crdtsync.hub.connectors.sql import borrower
from crdtsync.hub.connectors.sql.pool import Session

SERVER_VERSION_MIN = 14_0000  # pgoutput passes on logical messages, which mark the hub's own writes
CONNECTION_DEFAULTS = {
    "connect_timeout": 10,
    "keepalives_idle": borrower.KEEPALIVE_IDLE,
    "keepalives_interval": borrower.KEEPALIVE_INTERVAL,
    "keepalives_count": borrower.KEEPALIVE_COUNT,
    "tcp_user_timeout": borrower.DEAD_LINE_SECONDS * 1000,
}
SETTINGS = {
    "DateStyle": "ISO",  # the parsers in `values` depend on these formats
    "IntervalStyle": "iso_8601",
    "TimeZone": "UTC",
    "extra_float_digits": 3,
    "bytea_output": "hex",
    "standard_conforming_strings": "on",
    "default_transaction_isolation": "read committed",
    "jit": "off",
    "idle_session_timeout": 0,  # an idle hub rests for minutes, and TCP finds its dead sessions
    "lock_timeout": 0,  # `statement_timeout` bounds a wait, and each statement that could hold up others sets its own
    guards.SETTING: "on",
}
# Rows of a name, a value, and whether to set it.  The application's name is not given when connecting, because
# PgBouncer would leave it to the next client that has none.  The third row lets a dead line end a running statement.
CONDITIONAL = (
    "('synchronous_commit', 'local', current_setting('synchronous_commit') = 'off')",
    "('application_name', 'crdtsync', current_setting('application_name') = '')",
    "('client_connection_check_interval', '1000', version() ~ 'linux')",
    "('transaction_timeout', '0', current_setting('transaction_timeout', true) IS NOT NULL)",  # from version 17
)
# The server logs an error with its statement, and both can have the values of rows.  These settings keep them out of
# the log.  They take a superuser or a grant, and what an administrator has set for the role stays.
QUIET_LOG = {"log_min_error_statement": "panic", "log_min_messages": "log"}
MAY_SET = "has_parameter_privilege('{}', 'SET')"  # from version 15
IS_SUPERUSER = "current_setting('is_superuser')::bool"
IS_NOT_CHOSEN = "(SELECT source NOT IN ('user', 'database user', 'client') FROM pg_settings WHERE name = '{}')"
PROCESS = "SELECT oid, pg_postmaster_start_time()::text FROM pg_database WHERE datname = current_database()"
SET_UP = (
    "SELECT set_config(name, value, false) FROM (VALUES {rows}) s (name, value, wanted) WHERE wanted AND {condition}"
)
IDENTIFY = f"""
    SELECT p.*, pid, backend_start::text,
        current_setting('log_min_error_statement') NOT IN ('log', 'fatal', 'panic') AND EXISTS ({MAY_RUN_BLOCKS})
    FROM ({PROCESS}) p, pg_stat_get_activity(pg_backend_pid())"""
OPEN_TRANSACTION = (extensions.TRANSACTION_STATUS_INTRANS, extensions.TRANSACTION_STATUS_INERROR)


class ServerInfo(NamedTuple):
    version: int
    host: str
    port: int
    database: str
    encoding: str


class PostgresSession(Session):
    def __init__(self, connection: Any, row: tuple[Any, ...], *, is_pooled: bool) -> None:
        """`row` is the answer to `IDENTIFY`."""
        super().__init__(connection, row[:2])
        self.backend = row[2:4]  # its process id, and its start
        self.must_catch_errors = bool(row[4])  # the server would log their statements, and the role can prevent that
        self.is_pooled = is_pooled  # a pooler may give it to another client later
        self.prepared: set[str] | None = set()  # the statements that it has; None: it does not keep any
        info = connection.info
        encoding = info.parameter_status("server_encoding")
        self.server = ServerInfo(info.server_version, info.host, info.port, info.dbname, encoding)

    def fileno(self) -> int | None:
        return None if self.connection.closed else int(self.connection.fileno())

    @property
    def in_transaction(self) -> bool:
        return self.connection.info.transaction_status in OPEN_TRANSACTION

    def close(self) -> None:
        self.connection.close()


def open_session(
    settings: Settings, spare_place: Callable[[], AbstractContextManager[bool]], factory: Any = None
) -> PostgresSession:
    """`factory` is the class of a replication connection.  The test of a proxy takes the pool's `spare_place`."""
    connection = _connect(settings, factory)
    try:
        if connection.server_version < SERVER_VERSION_MIN:
            raise Unavailable(f"The server is PostgreSQL {connection.server_version // 10_000}. Use 14 or later.")
        if factory is not None:  # no pooler shares a replication connection
            return PostgresSession(connection, _set_up(connection, _limits(settings, streams=True)), is_pooled=False)
        limits, greeted = _limits(settings, streams=False), connection.info.backend_pid
        row = _set_up(connection, limits, f"pg_backend_pid() = {greeted:d}")
        if row[2] == greeted:
            return PostgresSession(connection, row, is_pooled=False)
        poolers.require_own_session(connection, partial(_connect, settings), spare_place)
        return PostgresSession(connection, _set_up(connection, limits), is_pooled=poolers.reuses_sessions(connection))
    except BaseException:
        connection.close()
        raise


def _connect(settings: Settings, factory: Any = None) -> Any:
    given: dict[str, Any] = {**CONNECTION_DEFAULTS, **extensions.parse_dsn(settings.dsn)}
    given |= {"password": settings.password} if settings.password else {}
    connection = psycopg2.connect(connection_factory=factory, **{**given, "client_encoding": "UTF8"})
    if factory is None:  # a replication connection is always in autocommit mode
        connection.autocommit = True
    return connection


def _limits(settings: Settings, *, streams: bool) -> dict[str, int]:
    """Return the settings by which the server ends a session whose line is silent, whatever the session is doing."""
    silence = borrower.silence_seconds(settings.timeout)
    dead_line = min(silence, borrower.DEAD_LINE_SECONDS)
    limits = {
        "statement_timeout": int(settings.timeout * 1000),
        "idle_in_transaction_session_timeout": int(silence * 1000),
        "tcp_keepalives_idle": int(dead_line / 2),
        "tcp_keepalives_interval": max(int(dead_line / 2 / borrower.KEEPALIVE_COUNT), 1),
        "tcp_keepalives_count": borrower.KEEPALIVE_COUNT,
    }
    # This one would also end a stream that the hub does not read for a while.  A stream holds no lock.
    return {**limits, "tcp_user_timeout": 0 if streams else int(dead_line * 1000)}


def _set_up(connection: Any, limits: dict[str, int], condition: str = "true") -> tuple[Any, ...]:
    """Change the session's settings if the condition holds.  Returns the answer to `IDENTIFY`."""
    rows = [*(f"('{name}', '{value}', true)" for name, value in {**SETTINGS, **limits}.items()), *CONDITIONAL]
    least = limits["statement_timeout"]
    is_shorter = f"current_setting('wal_sender_timeout')::interval BETWEEN '1 ms' AND '{least} ms'"
    rows.append(f"('wal_sender_timeout', '{least}', {is_shorter})")
    for name, value in QUIET_LOG.items():
        may_set = MAY_SET.format(name) if connection.server_version >= 15_0000 else IS_SUPERUSER
        rows.append(f"('{name}', '{value}', {may_set} AND {IS_NOT_CHOSEN.format(name)})")
    cursor = connection.cursor()
    cursor.execute(f"{SET_UP.format(rows=', '.join(rows), condition=condition)}; {IDENTIFY}")
    return tuple(cursor.fetchone())
