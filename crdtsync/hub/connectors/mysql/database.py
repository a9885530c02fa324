"""Connections to MySQL or MariaDB, and transactions on them."""

from __future__ import annotations

import math
import re
import sqlite3
import ssl
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pymysql
from pymysql.constants import CLIENT
from pymysql.converters import escape_string

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql.fence import enter
from crdtsync.hub.connectors.mysql.guards import ANNOUNCEMENT
from crdtsync.hub.connectors.mysql.results import row_groups
from crdtsync.hub.connectors.mysql.settings import Address, Settings
from crdtsync.hub.connectors.sql import hub_marks
from crdtsync.hub.connectors.sql.fences import UNFENCED, Fence, FencedConnection
from crdtsync.hub.kit.batching import within_size
from crdtsync.hub.kit.row_locks import Locked

if TYPE_CHECKING:
    from crdtsync.hub._native import MySQLColumns

SHOWN_DEFAULT = re.compile(rb"(?<= DEFAULT )'((?:[^'\\]|''|\\.)*)'", re.DOTALL)
SHOWN_ESCAPES = {b"''": b"'", rb"\0": b"\0", rb"\n": b"\n", rb"\r": b"\r", rb"\Z": b"\x1a"}
RECEIVE_BYTES = 256 << 10  # of the buffer of a connection
CONNECT_SECONDS = 10
SOCKET_MARGIN = 2  # s that the server gets to report its own timeout
SCRIPT_CHARACTERS = 200_000  # of the statements in one round trip; four bytes each fit the smallest usual packet limit
MARIADB_MIN, MYSQL_MIN = (10, 5), (8, 0)  # their logs name the columns
# Strict, so that no value is cut off.  Zero dates and the id 0 are stored as they are, since a source may have them.
SQL_MODE = "STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION"
SESSION = f"""
    SET sql_mode = '{SQL_MODE}', time_zone = '+00:00', sql_quote_show_create = 1, sql_safe_updates = 0,
        sql_auto_is_null = 0, sql_select_limit = 18446744073709551615, foreign_key_checks = 1, unique_checks = 1,
        completion_type = 0, net_write_timeout = 3600, wait_timeout = 86400, innodb_lock_wait_timeout = {{seconds}},
        lock_wait_timeout = {{seconds}};
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED
"""
STARTED = "SELECT UUID_SHORT() >> 24"  # these bits hold the server's id and the second in which it started
DENIED = (1044, 1142, 1143, 1227)  # error numbers: a privilege is missing
LOCK_TIMEOUT = 1205  # an error number
LOCKED = (LOCK_TIMEOUT, 1213, 3572)  # error numbers: that, a deadlock, and NOWAIT
LOCK_PAUSE = 0.1  # s between two attempts to read the definition of a locked table


class _Client(pymysql.Connection):
    """The library's connection, with two of its private parts made cheaper."""

    _rfile: Any
    _sock: Any

    def connect(self, sock: Any = None) -> None:
        """Each read of the library's small buffer would give up the GIL, and wait to get it back."""
        super().connect(sock)
        self._rfile.close()
        self._rfile = self._sock.makefile("rb", RECEIVE_BYTES)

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


def quote(name: str) -> str:
    """An identifier."""
    return "`" + name.replace("`", "``") + "`"


def text_literal(text: str) -> str:
    return f"'{escape_string(text)}'"


def table_name(name: str) -> str:
    """A resource, `table` or `database.table`, in SQL."""
    return ".".join(map(quote, name.split(".", 1)))


def error_number(error: BaseException | None) -> int:
    """0 for anything but an error of the server."""
    return error.args[0] if isinstance(error, pymysql.MySQLError) and error.args and type(error.args[0]) is int else 0


def error_text(error: pymysql.MySQLError) -> str:
    return " ".join(str(error.args[-1] if error.args else "").split()).rstrip(".") or "the connection is closed"


class Ignoring(AbstractContextManager[None]):
    """Like `suppress`, for the server's errors with these numbers."""

    def __init__(self, *numbers: int) -> None:
        self._numbers = numbers

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return error_number(error) in self._numbers


@contextmanager
def unavailable_on_error() -> Iterator[None]:
    try:
        yield
    except pymysql.MySQLError as error:
        advice = " `crdtsync hub check` shows what to change." if error_number(error) in DENIED else ""
        kind = Locked if error_number(error) in LOCKED else Unavailable
        raise kind(f"MySQL: {error_text(error)}.{advice}") from None
    except sqlite3.OperationalError as error:
        raise Unavailable(f"The temporary index of foreign keys has failed: {error}. Make room in TMPDIR.") from None
    except OSError as error:
        raise Unavailable(f"MySQL: the connection has failed: {error}.") from None


class Database(FencedConnection):
    """One connection in autocommit mode, opened on first use."""

    def __init__(self, settings: Settings, folder: Path, fence: Fence = UNFENCED) -> None:
        super().__init__(fence)
        self.settings, self._folder = settings, folder
        self.address = Address.parse(settings.url)
        self._depth = 0  # of `transaction`
        self._row_seconds: int | None = None  # of `wait_for_rows`
        self.warnings = 0  # that the statements of `run` have caused
        self.process = ""  # once it is set, a new connection must find this `running_process`

    def another(self) -> Database:
        """With a connection of its own, which the caller closes."""
        other = Database(self.settings, self._folder, self.fence)
        other.process = self.process
        return other

    @property
    def connection(self) -> Any:
        try:
            if self._connection is None:
                self._connection, self._needs_fence = self._connect(), False
                self._start_session()
                self._needs_fence = True
            if self._needs_fence and not self._skips_fence:
                self._needs_fence = False
                with self._connection.cursor() as cursor:
                    enter(cursor, self.fence, self.address.database, self.settings.timeout)
        except BaseException:
            self.close()
            raise
        return self._connection

    def running_process(self) -> str:
        """It changes with a restart, and differs between a server and its clone."""
        ((started, host, port),) = self.query(f"{STARTED}, @@hostname, @@port")
        return f"{self.server.identity}/{host}/{port}/{started}"

    def _connect(self) -> Any:
        address, timeout = self.address, self.settings.timeout + SOCKET_MARGIN
        try:
            context = address.tls_context(self._folder)
        except OSError as error:
            raise Unavailable(f"A file that `ssl-ca`, `ssl-cert` or `ssl-key` names is unusable: {error}.") from None
        return _Client(
            host=address.host,
            port=address.port,
            unix_socket=address.file("socket", self._folder),
            user=address.user or None,
            password=(self.settings.password or address.password).encode(),
            database=address.database,
            charset="utf8mb4",
            autocommit=True,
            ssl=context,
            ssl_disabled=address.ssl_mode == "DISABLED",
            client_flag=CLIENT.MULTI_STATEMENTS,
            connect_timeout=min(CONNECT_SECONDS, timeout),
            read_timeout=timeout,
            write_timeout=timeout,
            program_name="crdtsync",
        )

    def _start_session(self) -> None:
        server, timeout = self.server, self.settings.timeout
        least = MARIADB_MIN if server.is_mariadb else MYSQL_MIN
        if server.version < least:
            found = ".".join(map(str, server.version))
            raise Unavailable(f"The server is {server.product} {found}. Use {least[0]}.{least[1]} or later.")
        if server.is_mariadb:
            own = f"SET max_statement_time = {float(timeout)}"
        else:
            own = f"SET max_execution_time = {math.ceil(timeout * 1000)}, information_schema_stats_expiry = 0"
        self.run([SESSION.format(seconds=max(math.ceil(timeout), 1)), own, ANNOUNCEMENT])
        if self.process and self.process != self.running_process():
            raise hub_marks.replaced()

    @cached_property
    def server(self) -> Server:
        query = "SELECT VERSION(), @@server_id, @@lower_case_table_names, @@max_allowed_packet"
        ((version, server_id, ignores_case, packet_max),) = self.query(query)
        is_mariadb = "mariadb" in version.lower()
        numbers = tuple(int(part) for part in version.split(".")[:2])
        identity = str(server_id if is_mariadb else self.one("SELECT @@server_uuid"))
        return Server(is_mariadb, numbers, identity, bool(ignores_case), packet_max)

    def close(self) -> None:
        connection, self._connection = self._connection, None
        self.__dict__.pop("server", None)
        if connection is not None:
            with suppress(pymysql.MySQLError):
                connection.close()

    def query(self, statement: str) -> list[Any]:
        """The rows of one statement, with the client library's values."""
        with self.connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())

    def texts(self, statement: str) -> list[Any]:
        """The same, with text in place of the bytes that the server sends for some names and binary strings."""
        rows = self.query(statement)
        return [tuple(v.decode(errors="replace") if isinstance(v, bytes) else v for v in row) for row in rows]

    def show_create(self, kind: str, name: str) -> list[str]:
        """Return the row of SHOW CREATE for an object, whose `name` is quoted.

        While a dump loads a table, MariaDB makes this statement wait with a lock that the dump's ENABLE KEYS needs.
        If several sessions wait so, the server may end the deadlock by failing the load.  So the hub waits on its own
        side, except in a transaction, whose deadlocks the server has to see.
        """
        statement = f"SHOW CREATE {kind} {name}"
        if self.server.is_mariadb and not self.in_transaction:
            statement = f"SET STATEMENT lock_wait_timeout = 0 FOR {statement}"
            for _ in range(math.ceil(self.settings.timeout / LOCK_PAUSE)):
                with Ignoring(LOCK_TIMEOUT):
                    return self._definition_row(statement)
                time.sleep(LOCK_PAUSE)
        return self._definition_row(statement)

    def _definition_row(self, statement: str) -> list[str]:
        """The client library would fail at the bytes of a binary default."""
        connection = self.connection
        connection.use_unicode = False
        try:
            row = self.query(statement)[0]
        finally:
            connection.use_unicode = True
        return [_as_sql(value) if isinstance(value, bytes) else value for value in row]

    def one(self, statement: str) -> Any:
        rows = self.query(statement)
        return rows[0][0] if rows else None

    def raw_rows(self, statement: str) -> Iterator[Any]:
        """Rows of bytes, as they arrive.  The connection is busy until the last: close it to stop sooner."""
        with closing(self.raw_row_groups(statement)) as groups:
            for rows, _ in groups:
                yield from rows

    def raw_row_groups(
        self, statement: str, packer: MySQLColumns | None = None
    ) -> Generator[tuple[list[Any], int], None, None]:
        """`raw_rows` in lists, each with about its bytes.  A list is no larger than a buffer, unless it has one row.

        With a `packer` for exactly the statement's columns, most rows are packed.
        """
        connection = self.connection
        decoders, connection.decoders, connection.use_unicode = connection.decoders, {}, False
        cursor = connection.cursor(pymysql.cursors.SSCursor)
        try:
            cursor.execute(statement)
        finally:
            connection.decoders, connection.use_unicode = decoders, True
        result = cursor._result
        try:
            yield from row_groups(cursor, packer)
        finally:
            result.unbuffered_active = False  # or the library would read all the other rows when it is collected

    def run(self, statements: Iterable[str]) -> list[int]:
        """Execute statements in order, several in each round trip.  Returns the id that each has generated, or 0."""
        ids = []
        for script in within_size(statements, len, SCRIPT_CHARACTERS):
            with self.connection.cursor() as cursor:
                cursor.execute(";".join(script))
                more = True
                while more:
                    ids.append(cursor.lastrowid)
                    self.warnings += cursor.warning_count
                    more = cursor.nextset()
        return ids

    @contextmanager
    def lax(self) -> Iterator[None]:
        """Within it the server warns of a value that it would refuse.  `warnings` starts at 0."""
        self.run([f"SET sql_mode = '{SQL_MODE.replace('STRICT_ALL_TABLES', 'ALLOW_INVALID_DATES')}'"])
        self.warnings = 0
        try:
            yield
        finally:
            self.run([f"SET sql_mode = '{SQL_MODE}'"])

    def wait_for_rows(self, seconds: int) -> None:
        """Limit each wait for a row's lock until the transaction ends.  MySQL has no 0; see `for_update`."""
        if seconds != self._row_seconds:
            self._row_seconds = seconds
            self.run([f"SET innodb_lock_wait_timeout = {seconds if self.server.is_mariadb else max(seconds, 1)}"])

    @property
    def for_update(self) -> str:
        return "FOR UPDATE NOWAIT" if self._row_seconds == 0 and not self.server.is_mariadb else "FOR UPDATE"

    def _wait_as_usual(self) -> None:
        if self._row_seconds is not None and self._connection is not None:
            try:
                self.wait_for_rows(max(math.ceil(self.settings.timeout), 1))
            except pymysql.MySQLError:
                self.close()
        self._row_seconds = None

    @property
    def in_transaction(self) -> bool:
        return self._depth > 0

    @contextmanager
    def transaction(self, commit: Callable[[], None] | None = None) -> Iterator[None]:
        """Commits at its end, by `commit` if that is given, or rolls back.  Within another it is a savepoint."""
        savepoint = f"SAVEPOINT crdtsync{self._depth}" if self._depth else ""
        self.run([savepoint or "START TRANSACTION"])
        self._depth += 1
        try:
            yield
            self.fence.require_term()
            if commit is not None and not savepoint:
                commit()
                return
        except BaseException:
            self._roll_back(f"ROLLBACK TO {savepoint}" if savepoint else "ROLLBACK")
            raise
        else:
            self.run([f"RELEASE {savepoint}" if savepoint else "COMMIT"])
        finally:
            self._depth -= 1
            if not self._depth:
                self._wait_as_usual()

    def _roll_back(self, statement: str) -> None:
        """A deadlock has taken the savepoints with it.  Closing keeps later statements from committing one by one."""
        connection = self.connection
        try:
            self.run([statement])
        except pymysql.MySQLError:
            with suppress(pymysql.MySQLError):
                connection.close()
            if self._depth == 1:
                self.close()


def _as_sql(definition: bytes) -> str:
    """MariaDB shows a binary default as a string with its very bytes.  Spell one that is no UTF-8 in hexadecimal."""

    def spelled(default: re.Match[bytes]) -> bytes:
        if default[1].decode(errors="ignore").encode() == default[1]:
            return default[0]
        value = re.sub(rb"''|\\(.)", lambda each: SHOWN_ESCAPES.get(each[0], each[1]), default[1], flags=re.DOTALL)
        return b"x'%b'" % value.hex().encode()

    return SHOWN_DEFAULT.sub(spelled, definition).decode(errors="replace")
