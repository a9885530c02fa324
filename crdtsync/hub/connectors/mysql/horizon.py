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


def _gtids(db: Database, variable: str) -> GtidSet:
    return gtids.parse(db.one(f"SELECT @@global.{variable}"), is_mariadb=db.server.is_mariadb)


def logged(db: Database) -> GtidSet:
    """The transactions up to now.  MySQL lists one once it is visible, and MariaDB once it is logged."""
    return _gtids(db, "gtid_binlog_pos" if db.server.is_mariadb else "gtid_executed")


def has_applied(db: Database, transactions: GtidSet) -> bool:
    """Also as a replica of MariaDB that does not log what it applies."""
    if _gtids(db, "gtid_binlog_state" if db.server.is_mariadb else "gtid_executed").includes(transactions):
        return True
    return db.server.is_mariadb and _gtids(db, "gtid_slave_pos").includes(transactions)


def visible_count(db: Database, at_least: int = 0, *, known: int | None = None) -> int:
    """The number of transactions that every later query sees.  Call it outside a transaction.

    `known` is an earlier result on the same connection.
    """
    if not db.server.is_mariadb:
        if at_least:
            _await(db, lambda: logged(db).count >= at_least)
        return logged(db).count
    with (reader := Reader(db)).one_look():
        reader.expect([LOGGED_IN_MARIADB, showing_status(db), COMMITTED])
        if (count := gtids.parse(reader.one(LOGGED_IN_MARIADB), is_mariadb=True).count) == known:
            return count
        end = log_status(reader)
        if _has_committed(reader, end):
            return count
    _await(db, lambda: _has_committed(reader, end))
    return count


def _has_committed(reader: Reader, end: LogStatus) -> bool:
    status = {name.lower(): value for name, value in reader.rows(COMMITTED)}
    return _place(status["binlog_snapshot_file"], status["binlog_snapshot_position"]) >= _place(end.file, end.size)


def _place(file: str, offset: int | str) -> tuple[int, int]:
    return int(file.rpartition(".")[2]), int(offset)


def _await(db: Database, condition: Callable[[], bool]) -> None:
    if not any(condition() for _ in looks(db.settings.timeout)):
        raise Unavailable("The server has logged a transaction that it does not commit. It may wait for a replica.")
