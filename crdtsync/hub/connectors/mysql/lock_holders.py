"""Finds the sessions that may hold a row, without a second connection.

InnoDB shows whose lock it is only while somebody waits for it.  So every transaction is named that holds rows and is
old enough, unless it waits itself or has selected another database.  Usually there is one.
"""

from __future__ import annotations

from crdtsync.hub.connectors.mysql.database import DENIED, Database, Ignoring, text_literal
from crdtsync.hub.kit.row_locks import Holders, RowLocks, Session

# `trx_started` is in whole seconds, and in the time zone of the server's machine.
SESSIONS = """
    SELECT p.id, p.user, p.host, t.trx_state = 'LOCK WAIT' FROM information_schema.innodb_trx t
    JOIN information_schema.processlist p ON p.id = t.trx_mysql_thread_id
    WHERE t.trx_rows_locked + t.trx_rows_modified > 0 AND p.id != CONNECTION_ID()
        AND t.trx_started <= CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', 'SYSTEM') - INTERVAL {seconds} SECOND
        AND (p.db IS NULL OR p.db = DATABASE() OR p.db = {database})
    ORDER BY p.db IS NULL, t.trx_started, p.id
"""


def lock_holders(db: Database, held: RowLocks, seconds: float) -> Holders:
    """See `CanTransact.lock_holders`."""
    with Ignoring(*DENIED):
        database = text_literal(held.flow.resource.rpartition(".")[0])
        found = db.texts(SESSIONS.format(seconds=int(seconds), database=database))
        sessions = [each for each in found if not each[-1]] or found
        return Holders.of(held, [Session(id, user, host) for id, user, host, _ in sessions])
    return Holders.of(held, [], "Grant PROCESS to the hub's user, so that it can name the session.")
