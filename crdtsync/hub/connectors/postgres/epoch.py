"""What changes when a table may have lost its rows: another server, a restart or crash, a new file, other columns."""

from __future__ import annotations

import zlib

import psycopg2

from crdtsync.hub.connectors.postgres import shapes
from crdtsync.hub.connectors.postgres.database import PROCESS, Database

# A crash of one backend empties unlogged tables and resets the statistics, but does not restart the server.
CONTROL = """
    SELECT system_identifier, timeline_id, pg_stat_get_bgwriter_stat_reset_time()::text
    FROM pg_control_system(), pg_control_checkpoint()
"""


class Epochs:
    def __init__(self, db: Database) -> None:
        self._db, self._reads_control = db, True

    def of(self, resource: str) -> str:
        table = self._db.table(resource)
        entries = shapes.read_catalog(self._db, [table]).values()
        storage = [(entry.parts, [each.digest for each in entry.attributes]) for entry in entries]
        return f"{zlib.crc32(ascii([self._db.query(PROCESS), self._control(), storage]).encode()):08x}"

    def _control(self) -> object:
        try:
            return self._db.query(CONTROL) if self._reads_control else None
        except (psycopg2.ProgrammingError, psycopg2.NotSupportedError):  # a managed service may withhold it
            self._reads_control = False
            return None
