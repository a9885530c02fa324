"""How much of the server's log the hub's replication slot retains."""

from __future__ import annotations

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.kit.gauges import Gauge

RETAINED = """
    SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - restart_lsn,
        pg_size_bytes(current_setting('max_slot_wal_keep_size'))
    FROM pg_replication_slots WHERE slot_name = %s AND restart_lsn IS NOT NULL
"""
CAUSES = "Resume or repair the flows that read it, and end any long transaction."


def retained_log(db: Database, system: str, slot: str) -> Gauge | None:
    """Return None if there is no slot, or if it has lost its log."""
    for retained, limit in db.query(RETAINED, slot):
        if limit < 0:
            remedy = f"{CAUSES} Set max_slot_wal_keep_size, or the log can fill the server's disk."
            return Gauge("slot", system, slot, max(int(retained), 0), None, remedy)
        remedy = f"{CAUSES} Or raise max_slot_wal_keep_size, beyond which the hub has to read the tables again."
        return Gauge("slot", system, slot, max(int(retained), 0), int(limit), remedy)
    return None
