"""Opens a session, and sets it up in one request."""

from __future__ import annotations

import math
import ssl
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pymysql
from pymysql.constants import CLIENT, CR, SERVER_STATUS

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql.guards import ANNOUNCEMENT
from crdtsync.hub.connectors.mysql.settings import Address, Settings
from crdtsync.hub.connectors.sql import borrower
from crdtsync.hub.connectors.sql.pool import Session
from crdtsync.support.portable.sockets import probe_silent_line

RECEIVE_BYTES = 256 << 10  # of the buffer of a connection
SEND_BYTES = 128 << 10  # that have to be sent within the time limit
CONNECT_SECONDS = 10
SOCKET_MARGIN = 2  # s that the server gets to report its own timeout
MARIADB_MIN, MYSQL_MIN = (10, 5), (8, 0)  # their logs name the columns
# Strict, so that no value is cut off.  Zero dates and the id 0 are stored as they are, since a source may have them.
SQL_MODE = "STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION"
DENIED = (1044, 1142, 1143, 1227)  # error numbers: a privilege is missing
# Only MariaDB runs the comments with an M, and only MySQL those with a version.  MySQL has no limit for a silent
# transaction other than `wait_timeout`, which is also the only one that ends LOCK TABLES.
SET_UP = f"""
    SET NAMES utf8mb4;
    SET autocommit = 1, sql_mode = '{SQL_MODE}', time_zone = '+00:00', sql_quote_show_create = 1, sql_safe_updates = 0,
        sql_auto_is_null = 0, sql_select_limit = 18446744073709551615, foreign_key_checks = 1, unique_checks = 1,
        completion_type = 0, innodb_lock_wait_timeout = {{seconds}}, lock_wait_timeout = {{seconds}},
        wait_timeout = {{silence}}, net_read_timeout = {{silence}}, net_write_timeout = {{silence}}
        /*M! , max_statement_time = {{timeout}} */
        /*!80000 , max_execution_time = {{milliseconds}}, information_schema_stats_expiry = 0 */;
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED; {ANNOUNCEMENT}
"""
# The second in which the server started.  Both terms count from the statement's start, so they cannot drift apart.
# Stored epochs have the server's id in the upper bits.
STARTED = (
    "SELECT ((@@server_id & 255) << 32) + UNIX_TIMESTAMP() - CAST(variable_value AS SIGNED) "
    "FROM /*M! information_schema.global_status */ /*!80000 performance_schema.global_status */ "
    "WHERE variable_name = 'Uptime'"
)
IDENTITY = "COALESCE(/*!80000 @@server_uuid, */ @@server_id)"
PROCESS = f"CONCAT_WS('/', {IDENTITY}, @@hostname, @@port, ({STARTED}))"
# ProxySQL would answer a plain CONNECTION_ID() itself.  A greeting has only these bits of it.
IDENTIFY = f"""
    SELECT {PROCESS} p, {IDENTITY} i, VERSION() v, @@lower_case_table_names l, @@max_allowed_packet m,
        CONNECTION_ID() & 0xFFFFFFFF c, (SELECT host FROM information_schema.processlist WHERE id = CONNECTION_ID()) h
"""


class _Client(pymysql.Connection):
    """The library's connection, with some of its private parts made cheaper."""

    _rfile: Any
    _sock: Any
    _secure: bool
    was_denied = False

    def connect(self, sock: Any = None) -> None:
        """Each read of the library's small buffer would give up the GIL, and wait to get it back."""
        super().connect(sock)
        self._rfile.close()
        self._rfile = self._sock.makefile("rb", RECEIVE_BYTES)
        probe_silent_line(
            self._sock,
            idle=borrower.KEEPALIVE_IDLE,
            interval=borrower.KEEPALIVE_INTERVAL,
            count=borrower.KEEPALIVE_COUNT,
            dead_after=borrower.DEAD_LINE_SECONDS,
        )

    def _write_bytes(self, data: bytes) -> None:
        """The socket's time limit is for a whole call, however much of a long request has crossed a slow line."""
        unsent = memoryview(data)
        while len(unsent) > SEND_BYTES:
            try:
                unsent = unsent[self._sock.send(unsent[:SEND_BYTES] if self._secure else unsent) :]
            except OSError as error:
                self._force_close()  # type: ignore[attr-defined]
                raise pymysql.OperationalError(CR.CR_SERVER_GONE_ERROR, f"The server has gone away ({error})") from None
        super()._write_bytes(unsent)  # type: ignore[misc]

    def _read_query_result(self, unbuffered: bool = False) -> Any:
        try:
            return super()._read_query_result(unbuffered)  # type: ignore[misc]
        except pymysql.MySQLError as error:
            self.was_denied |= bool(error.args) and error.args[0] in DENIED
            raise

    def set_character_set(self, charset: str, collation: str | None = None) -> None:
        """`SET_UP` does that, without a round trip of its own."""

    def _create_ssl_ctx(self, given: Any) -> Any:
        """Where encryption is only preferred, the library would load all of the system's certificates, and use none."""
        if given:
            return super()._create_ssl_ctx(given)  # type: ignore[misc]
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context


@dataclass(frozen=True)
class Server:
    is_mariadb: bool
    version: tuple[int, ...]
    identity: str  # differs between a primary and its replicas
    ignores_case: bool  # in the names of tables
    packet_max: int  # bytes in one statement

    @property
    def product(self) -> str:
        return "MariaDB" if self.is_mariadb else "MySQL"


class MySQLSession(Session):
    def __init__(self, connection: Any, row: tuple[Any, ...], timeout: float) -> None:
        """`row` is the answer to `IDENTIFY`."""
        process, identity, version, ignores_case, packet_max, self.id, self.client_address = row
        super().__init__(connection, process)
        numbers = tuple(int(part) for part in version.split(".")[:2])
        self.server = Server("mariadb" in version.lower(), numbers, str(identity), bool(ignores_case), packet_max)
        self.is_proxied = self.id != connection.thread_id()  # a proxy greets its client with an id of its own
        self.idle_seconds_max = int(borrower.silence_seconds(timeout)) / 2

    def fileno(self) -> int | None:
        return int(self.connection._sock.fileno()) if self.connection.open else None

    @property
    def in_transaction(self) -> bool:
        return bool(self.connection.open and self.connection.server_status & SERVER_STATUS.SERVER_STATUS_IN_TRANS)

    @property
    def was_denied(self) -> bool:
        return bool(self.connection.was_denied)

    def close(self) -> None:
        with suppress(pymysql.MySQLError):
            self.connection.close()

    def ping(self) -> None:
        try:
            self.connection.ping(reconnect=False)
        except pymysql.MySQLError:
            self.close()


def set_up_sql(timeout: float) -> str:
    seconds, silence = max(math.ceil(timeout), 1), int(borrower.silence_seconds(timeout))
    return SET_UP.format(seconds=seconds, silence=silence, timeout=timeout, milliseconds=math.ceil(timeout * 1000))


def open_session(settings: Settings, folder: Path) -> MySQLSession:
    connection, timeout = _connect(settings, folder), float(settings.timeout)
    try:
        with connection.cursor() as cursor:
            cursor.execute(f"{set_up_sql(timeout)}; {IDENTIFY}")
            while cursor.description is None and cursor.nextset():
                pass
            session = MySQLSession(connection, cursor.fetchone(), timeout)
        _require_version(session.server)
    except BaseException:
        connection.close()
        raise
    return session


def _require_version(server: Server) -> None:
    least = MARIADB_MIN if server.is_mariadb else MYSQL_MIN
    if server.version < least:
        found = ".".join(map(str, server.version))
        raise Unavailable(f"The server is {server.product} {found}. Use {least[0]}.{least[1]} or later.")


def _connect(settings: Settings, folder: Path) -> Any:
    address, timeout = Address.parse(settings.url), settings.timeout + SOCKET_MARGIN
    try:
        context = address.tls_context(folder)
    except OSError as error:
        raise Unavailable(f"A file that `ssl-ca`, `ssl-cert` or `ssl-key` names is unusable: {error}.") from None
    return _Client(
        host=address.host,
        port=address.port,
        unix_socket=address.file("socket", folder),
        user=address.user or None,
        password=(settings.password or address.password).encode(),
        database=address.database,
        charset="utf8mb4",
        autocommit=None,  # `SET_UP` turns it on
        ssl=context,
        ssl_disabled=address.ssl_mode == "DISABLED",
        client_flag=CLIENT.MULTI_STATEMENTS,
        connect_timeout=min(CONNECT_SECONDS, timeout),
        read_timeout=timeout,
        write_timeout=timeout,
        program_name="crdtsync",
    )
