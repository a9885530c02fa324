"""Locks the rows of a delivery in one request, and never waits so long that the application could lose a deadlock.

The server looks for a deadlock once a transaction has waited for `deadlock_timeout`, and aborts the one that looks.
So all limits are shares of that setting.  `lock_timeout` bounds only one wait, and is therefore lowered after each row
to what is left of the request's time.
"""

from __future__ import annotations

from collections.abc import Sequence

import psycopg2
from psycopg2 import errors

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres.database import WITHHELD, Database, Transaction, explain
from crdtsync.hub.connectors.postgres.rowsets import row_sets
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.tables import NoTable
from crdtsync.hub.kit.row_locks import BLOCKERS_MAX, Locked, RowLocks, RowName

MODES = {"update": "NO KEY UPDATE", "delete": "UPDATE", "refer": "KEY SHARE"}
DEADLOCK_TIMEOUT = "(SELECT least(1000, 1000 * date_part('epoch', current_setting('deadlock_timeout')::interval)))"
ELAPSED = "1000 * date_part('epoch', clock_timestamp() - statement_timestamp())"
# These are shares of `deadlock_timeout`.
ALL_ROWS = 0.4
ONE_ROW, ONE_ROW_INSISTING = 0.1, 0.25
UNFORESEEN, UNFORESEEN_INSISTING = 0.01, 0.1  # for a lock that only the writes take, as those of a trigger
ONLY_ROW_MILLISECONDS = 2000  # a transaction that holds no lock is in nobody's way
# The role may not lock a table, or a key does not fit it.  The writes then show what is wrong.
UNLOCKABLE = (*WITHHELD, psycopg2.DataError, psycopg2.IntegrityError, UnicodeError)


def lock_rows(db: Database, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
    """See `CanTransact.lock_rows`."""
    if tables := [(each, query) for each in wanted if (query := _query(db, each))]:
        share = ONE_ROW_INSISTING if insists else ONE_ROW
        left = f"least({share} * {DEADLOCK_TIMEOUT}, {ALL_ROWS} * {DEADLOCK_TIMEOUT} - {ELAPSED})"
        is_only_row = queues and sum(len(each.writes) for each in wanted) == 1
        _lock(db, tables, str(ONLY_ROW_MILLISECONDS) if is_only_row else left)
    db.defer(f"SELECT {_limit(f'{UNFORESEEN_INSISTING if insists else UNFORESEEN} * {DEADLOCK_TIMEOUT}')}")


def _limit(milliseconds: str) -> str:
    return f"set_config('lock_timeout', greatest(1, {milliseconds})::int::text, true)"


def _lock(db: Database, tables: list[tuple[RowLocks, str]], milliseconds: str) -> None:
    try:
        with Transaction(db) as savepoint:
            savepoint.add(f"SELECT {_limit(milliseconds)}")
            for each, query in tables:
                savepoint.add(f"SELECT count({_limit(milliseconds)}) FROM ({query} FOR {MODES[each.purpose]} OF t) s")
    except (errors.LockNotAvailable, errors.DeadlockDetected) as error:
        raise Locked(explain(error), [row for each, query in tables for row in _held(db, each, query)]) from None
    except UNLOCKABLE:
        for table in tables if len(tables) > 1 else ():
            _lock(db, [table], milliseconds)


def _query(db: Database, wanted: RowLocks) -> str:
    """Return the query for the places of the writes that have rows, by key.  It is empty if the table does not fit."""
    keys, count = sql.key_columns(wanted.flow), len(wanted.writes)
    try:
        table = db.table(wanted.flow.resource)
        if not table.columns.keys() >= set(keys):
            return ""
        (rows,) = row_sets(db, table, keys, wanted.writes, list(range(count)), [{}] * count)
    except (NoTable, UnicodeError):
        return ""
    same = " AND ".join(f"t.{quote(name)} = {rows.columns[name]}" for name in keys)
    return f"SELECT v.n FROM {rows.relation} JOIN {table.rows} t ON {same} ORDER BY {', '.join(rows.columns.values())}"


def _held(db: Database, wanted: RowLocks, query: str) -> list[RowName]:
    """Return some rows that others hold now.  If the whole table is locked, its first row stands for it."""
    free = f"SELECT n FROM ({query} FOR {MODES[wanted.purpose]} OF t SKIP LOCKED) s"
    try:
        with Transaction(db) as savepoint:
            places = savepoint.query(f"SELECT {_limit('1')}; ({query}) EXCEPT {free} LIMIT {BLOCKERS_MAX}")
    except errors.LockNotAvailable:
        places = [(0,)]
    except UNLOCKABLE:
        places = []
    return [(wanted.flow.name, wanted.writes[place].key) for (place,) in places]
