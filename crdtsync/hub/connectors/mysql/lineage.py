"""Decides where the stream goes on: tells a restart from a purged log, a failover and a restore."""

from __future__ import annotations

from contextlib import closing

from crdtsync.hub.connector import Gap
from crdtsync.hub.connectors.mysql import gtids, horizon
from crdtsync.hub.connectors.mysql.binlog import KIND_AT, BinaryLog, NotInLog
from crdtsync.hub.connectors.mysql.database import Database
from crdtsync.hub.connectors.mysql.gtids import GtidSet
from crdtsync.hub.connectors.mysql.position import Position
from crdtsync.hub.connectors.mysql.row_events import OPERATIONS
from crdtsync.hub.connectors.mysql.transactions import BEGINNINGS, Beginning, beginning_of
from crdtsync.hub.kit.waiting import looks

COMMIT_SECONDS = 1.0  # for which MySQL may have streamed a transaction that it does not list yet
OFFSET_MARGIN = 1 << 30  # transactions.  Scans and writes may have used later versions than the stream


def first_position(db: Database) -> Position:
    return Position(db.server.is_mariadb, db.server.identity, str(horizon.logged(db)))


def transactions_of(position: Position) -> GtidSet:
    return gtids.parse(position.gtids, is_mariadb=position.is_mariadb)


def resume(db: Database, position: Position) -> list[Gap]:
    """Move the position to where this server's log goes on.  Returns what was missed."""
    done, is_same_server = transactions_of(position), position.server == db.server.identity
    has_all = any(horizon.has_applied(db, done) for _ in looks(COMMIT_SECONDS))
    agrees = _has_last_transaction(db, position) if has_all else False
    if agrees is False:
        _skip_to_the_end(db, position)
        position.restores += 1
        return [Gap("The server lacks transactions that the hub has read: it was restored or replaced.", "restored")]
    if agrees is None and not _can_send(db, done):
        _skip_to_the_end(db, position)
        return [Gap("The server has removed a part of its binary log that the hub had not read.")]
    if not is_same_server:
        position.server, position.last = db.server.identity, None
        return [Gap("Another server has taken over.", "failover")]
    return []


def _has_last_transaction(db: Database, position: Position) -> bool | None:
    """Whether the last GTID that the hub has read still stands for the same transaction.  None if that is unknown."""
    if (last := position.last) is None:
        return None
    try:
        found, first_rows = _first_after(db, gtids.parse(last.before, is_mariadb=position.is_mariadb))
    except NotInLog:
        return None
    if found is None or found.gtid != (last.source, last.number):
        return None
    if position.server == db.server.identity:
        return found.checksum(first_rows) == last.checksum
    return found.seconds == last.time


def _first_after(db: Database, done: GtidSet) -> tuple[Beginning | None, bytes]:
    """The next transaction, and its first event with rows."""
    found = None
    with closing(BinaryLog(db, done, follows=False)) as log:
        for event in log.to_the_end():
            if event[KIND_AT] in OPERATIONS:
                return found, event
            if event[KIND_AT] in BEGINNINGS:
                if found is not None:
                    break
                found = beginning_of(event)
    return found, b""


def _can_send(db: Database, done: GtidSet) -> bool:
    try:
        _first_after(db, done)
    except NotInLog:
        return False
    return True


def _skip_to_the_end(db: Database, position: Position) -> None:
    end = horizon.logged(db)
    position.offset += max(transactions_of(position).count + OFFSET_MARGIN - end.count, 0)
    position.is_mariadb, position.server = db.server.is_mariadb, db.server.identity
    position.gtids, position.last = str(end), None
