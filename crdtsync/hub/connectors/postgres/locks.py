"""Locks the rows of a delivery in one request, and never waits so long that the application could lose a deadlock.

The server looks for a deadlock once a transaction has waited for `deadlock_timeout`, and aborts the one that looks.
So all limits are shares of that setting.  `lock_timeout` bounds only one wait, and is therefore lowered after each row
to what is left of the request's time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import nullcontext

import psycopg2
from psycopg2 import errors

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres.database import WITHHELD, Database, Transaction, explain
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.postgres.rowsets import row_sets
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.tables import NoTable
from crdtsync.hub.kit.row_locks import BLOCKERS_MAX, Locked, RowLocks, RowName

MODES = {"update": "NO KEY UPDATE", "delete": "UPDATE", "refer": "KEY SHARE"}
DEADLOCK_TIMEOUT = "(SELECT least(1000, 1000 * date_part('epoch', current_setting('deadlock_timeout')::interval)))"
BEGINNING = "set_config('crdtsync.locking_since', clock_timestamp()::text, true)"
ELAPSED = "1000 * date_part('epoch', clock_timestamp() - current_setting('crdtsync.locking_since')::timestamptz)"
# These are shares of `deadlock_timeout`.
ALL_ROWS = 0.4
ONE_ROW, ONE_ROW_INSISTING = 0.1, 0.25
UNFORESEEN, UNFORESEEN_INSISTING = 0.01, 0.1  # for a lock that only the writes take, as those of a trigger
ONLY_ROW_MILLISECONDS = 2000  # a transaction that holds no lock is in nobody's way
# The role may not lock a table, or a key does not fit it.  The writes then show what is wrong.
UNLOCKABLE = (*WITHHELD, psycopg2.DataError, psycopg2.IntegrityError, UnicodeError)

Describe = Callable[[str], Relation]


def lock_rows(db: Database, wanted: Sequence[RowLocks], *, queues: bool, insists: bool) -> None:
    """See `CanTransact.lock_rows`."""
    try:
        if locking := statements(db, wanted, db.table, queues=queues, insists=insists):
            with Transaction(db) as savepoint:
                savepoint.add("; ".join(locking))
    except (errors.LockNotAvailable, errors.DeadlockDetected) as error:
        raise blame(db, error, wanted, db.table) from None
    except UNLOCKABLE:
        for each in wanted if len(wanted) > 1 else ():
            lock_rows(db, [each], queues=False, insists=insists)
    db.defer(limit_for_writes(insists=insists))


def statements(db: Database, wanted: Sequence[RowLocks], table: Describe, *, queues: bool, insists: bool) -> list[str]:
    """Return the statements that take the locks."""
    share = ONE_ROW_INSISTING if insists else ONE_ROW
    left = f"least({share} * {DEADLOCK_TIMEOUT}, {ALL_ROWS} * {DEADLOCK_TIMEOUT} - {ELAPSED})"
    is_only_row = queues and sum(len(each.writes) for each in wanted) == 1
    limit = _limit(str(ONLY_ROW_MILLISECONDS) if is_only_row else left)
    locking = [
        f"SELECT count({limit}) FROM ({query} FOR {MODES[each.purpose]} OF t) s"
        for each in wanted
        if (query := _query(db, each, table))
    ]
    return [f"SELECT {BEGINNING}", f"SELECT {limit}", *locking] if locking else []


def limit_for_writes(*, insists: bool) -> str:
    return f"SELECT {_limit(f'{UNFORESEEN_INSISTING if insists else UNFORESEEN} * {DEADLOCK_TIMEOUT}')}"


def _limit(milliseconds: str) -> str:
    return f"set_config('lock_timeout', greatest(1, {milliseconds})::int::text, true)"


def _query(db: Database, wanted: RowLocks, describe: Describe) -> str:
    """Return the query for the places of the writes that have rows, by key.  It is empty if the table does not fit."""
    keys, count = sql.key_columns(wanted.flow), len(wanted.writes)
    try:
        table = describe(wanted.flow.resource)
        if not table.columns.keys() >= set(keys):
            return ""
        (rows,) = row_sets(db, table, keys, wanted.writes, list(range(count)), [{}] * count)
    except (NoTable, UnicodeError):
        return ""
    same = " AND ".join(f"t.{quote(name)} = {rows.columns[name]}" for name in keys)
    return f"SELECT v.n FROM {rows.relation} JOIN {table.rows} t ON {same} ORDER BY {', '.join(rows.columns.values())}"


def blame(db: Database, error: psycopg2.Error, wanted: Sequence[RowLocks], table: Describe) -> Locked:
    """Return the error with some of the wanted rows that others hold now."""
    return Locked(explain(error), _held(db, [(each, query) for each in wanted if (query := _query(db, each, table))]))


def _held(db: Database, tables: list[tuple[RowLocks, str]]) -> list[RowName]:
    """If a whole table is locked, its first row stands for it."""
    queries = []
    for number, (each, query) in enumerate(tables):
        free = f"SELECT n FROM ({query} FOR {MODES[each.purpose]} OF t SKIP LOCKED) s"
        queries.append(f"SELECT {number}, n FROM (({query}) EXCEPT {free} LIMIT {BLOCKERS_MAX}) held")
    try:
        with Transaction(db) if db.is_joined else nullcontext(db) as session:
            places = session.query(f"SELECT {_limit('1')}; {' UNION ALL '.join(queries)}") if queries else []
    except (errors.LockNotAvailable, *UNLOCKABLE) as error:
        if len(tables) > 1:
            return [row for table in tables for row in _held(db, [table])]
        places = [(0, 0)] if isinstance(error, errors.LockNotAvailable) else []
    return [(tables[number][0].flow.name, tables[number][0].writes[place].key) for number, place in places]
