"""How far the server's log goes, and how much of it a query sees.

A row that is read must never have a higher version than a change that it does not show.  But a commit is logged, and
may be streamed, before it becomes visible.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.mysql import gtids
from crdtsync.hub.connectors.mysql.database import Database
from crdtsync.hub.connectors.mysql.gtids import GtidSet
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.kit.waiting import looks

LOGGED_IN_MARIADB = "SELECT @@global.gtid_binlog_pos"
APPLIED_IN_MARIADB = "SELECT @@global.gtid_binlog_state"
EXECUTED = "SELECT @@global.gtid_executed"
COMMITTED = "SHOW SESSION STATUS LIKE 'binlog_snapshot_%'"


class LogStatus(NamedTuple):
    file: str
    size: int
    only: str  # binlog_do_db
    ignored: str  # binlog_ignore_db


def showing_status(db: Database) -> str:
    is_renamed = not db.server.is_mariadb and db.server.version >= (8, 2)
    return "SHOW BINARY LOG STATUS" if is_renamed else "SHOW MASTER STATUS"


def log_status(reader: Reader) -> LogStatus:
    rows = reader.rows(showing_status(reader.db))
    if not rows:
        raise Unavailable("The server has no binary log. `crdtsync hub check` shows what to change.")
    return LogStatus(*rows[0][:4])


def _gtids(reader: Reader, query: str) -> GtidSet:
    return gtids.parse(reader.one(query), is_mariadb=reader.db.server.is_mariadb)


def logged(db: Database) -> GtidSet:
    """The transactions up to now.  MySQL lists one once it is visible, and MariaDB once it is logged."""
    return logged_in_look(Reader(db))


def logged_sql(db: Database) -> str:
    return LOGGED_IN_MARIADB if db.server.is_mariadb else EXECUTED


def logged_in_look(reader: Reader) -> GtidSet:
    return _gtids(reader, logged_sql(reader.db))


def expect_applied(reader: Reader) -> None:
    """Have the look's next request answer `lists_as_applied`."""
    reader.expect([APPLIED_IN_MARIADB if reader.db.server.is_mariadb else EXECUTED])


def lists_as_applied(reader: Reader, transactions: GtidSet) -> bool:
    return _gtids(reader, APPLIED_IN_MARIADB if reader.db.server.is_mariadb else EXECUTED).includes(transactions)


def has_applied(db: Database, transactions: GtidSet) -> bool:
    """Also as a replica of MariaDB that does not log what it applies."""
    if lists_as_applied(reader := Reader(db), transactions):
        return True
    return db.server.is_mariadb and _gtids(reader, "SELECT @@global.gtid_slave_pos").includes(transactions)


def visible_count(db: Database, at_least: int = 0, *, known: int | None = None) -> int:
    """The number of transactions that every later query sees.  Call it outside a transaction.

    `known` is an earlier result on the same connection.
    """
    if at_least and not db.server.is_mariadb:
        _await(db, lambda: logged(db).count >= at_least)
    with (reader := Reader(db)).one_look():
        expect_visible(reader)
        return visible_in_look(reader, known)


def expect_visible(reader: Reader) -> None:
    """Have the look's next request answer `visible_in_look`.  The order of the statements matters."""
    db = reader.db
    reader.ask_again([LOGGED_IN_MARIADB, showing_status(db), COMMITTED] if db.server.is_mariadb else [EXECUTED])


def visible_in_look(reader: Reader, known: int | None = None) -> int:
    """Return `visible_count` as of the request that followed `expect_visible`."""
    if not reader.db.server.is_mariadb:
        return _gtids(reader, EXECUTED).count
    count = _gtids(reader, LOGGED_IN_MARIADB).count
    if count != known and not _has_committed(reader, end := log_status(reader)):
        _await(reader.db, lambda: _has_committed(Reader(reader.db), end))
    return count


def _has_committed(reader: Reader, end: LogStatus) -> bool:
    status = {name.lower(): value for name, value in reader.rows(COMMITTED)}
    return _place(status["binlog_snapshot_file"], status["binlog_snapshot_position"]) >= _place(end.file, end.size)


def _place(file: str, offset: int | str) -> tuple[int, int]:
    return int(file.rpartition(".")[2]), int(offset)


def _await(db: Database, condition: Callable[[], bool]) -> None:
    if not any(condition() for _ in looks(db.settings.timeout)):
        raise Unavailable("The server has logged a transaction that it does not commit. It may wait for a replica.")
