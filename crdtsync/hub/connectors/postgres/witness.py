"""A transaction that the hub has aborted, by which it can tell later whether the server has the same past.

A restored server uses log positions and transaction ids again, so neither number proves anything.  But the transaction
that gets the witness's id there has most likely committed.  It needs no privilege, and changes no data.
"""

from __future__ import annotations

from psycopg2 import errors

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.position import Witness


def new_witness(db: Database) -> Witness:
    xid = db.one("BEGIN; SELECT pg_current_xact_id()::text")
    return Witness(int(xid), int(db.one("ROLLBACK; SELECT pg_current_wal_insert_lsn() - '0/0'")))


def is_forgotten(db: Database, witness: Witness | None, log_end: int) -> bool:
    """Whether a server that claims to have the hub's log up to `log_end` has never had the witness."""
    if witness is None or witness.lsn > log_end:
        return False
    try:
        return db.one(f"SELECT pg_xact_status('{witness.xid}')") not in ("aborted", None)  # None: too long ago
    except errors.InvalidParameterValue:  # it has not given out that id yet
        return True
