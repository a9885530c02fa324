"""Finds the session that holds a row, without a privilege or a second connection.

A row's `xmax` is the transaction that has locked it.  That says nothing if several share the lock, or if it was taken
in a savepoint that has ended.  Then every old enough transaction that has written or locked the table is named.
"""

from __future__ import annotations

from contextlib import suppress

from psycopg2 import errors

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres.database import WITHHELD, Database, Transaction
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.connectors.postgres.rowsets import row_sets
from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.kit.row_locks import Holders, RowLocks, Session

# Most roles cannot see when the transactions of other roles began.
SESSIONS = """
    SELECT pid, usename::text, concat_ws(' at ', nullif(application_name, ''), host(client_addr)),
        pid IN (SELECT pid FROM pg_locks WHERE granted AND mode = 'ExclusiveLock' AND transactionid::text = %s)
    FROM pg_stat_activity
    WHERE datname = current_database() AND pid != pg_backend_pid()
        AND coalesce(xact_start <= clock_timestamp() - make_interval(secs => %s), true)
        AND pid IN (SELECT pid FROM pg_locks WHERE granted AND mode != 'AccessShareLock' AND relation IN (%s, %s))
    ORDER BY xact_start, pid
"""


def lock_holders(db: Database, held: RowLocks, seconds: float) -> Holders:
    """See `CanTransact.lock_holders`."""
    table = db.table(held.flow.resource)
    locker, partition = _locker(db, table, held) or ("", table.oid)
    found = db.query(SESSIONS, locker, seconds, table.oid, partition)
    lockers = [each for each in found if each[-1]]
    sessions = [Session(pid, user or "", client) for pid, user, client, _ in lockers or found]
    return Holders.of(held, sessions)._replace(is_certain=bool(lockers))


def _locker(db: Database, table: Relation, held: RowLocks) -> tuple[str, int] | None:
    """Return the row's `xmax` and its partition, if the row can be read."""
    keys = sql.key_columns(held.flow)
    if not (held.writes and table.columns.keys() >= set(keys)):
        return None
    (rows,) = row_sets(db, table, keys, held.writes, [0], [{}])
    same = " AND ".join(f"t.{quote(name)} = {rows.columns[name]}" for name in keys)
    query = f"SELECT t.xmax::text, t.tableoid FROM {rows.relation} JOIN {table.rows} t ON {same}"
    with suppress(errors.LockNotAvailable, *WITHHELD), Transaction(db) as transaction:
        return next(iter(transaction.query(f"SET LOCAL lock_timeout = 1; {query}")), None)
    return None
