"""The objects of a database.  They are read again when the server has counted a statement that may change one.

The server counts a statement when it begins.  So they are also read 1, 2, 4 and so on seconds later.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import replace
from hashlib import sha256
from itertools import chain

from crdtsync.hub.connectors.mysql.database import Database
from crdtsync.hub.connectors.mysql.exact.programs import Programs
from crdtsync.hub.connectors.mysql.exact.tables import MySQLObject, objects_of
from crdtsync.hub.connectors.mysql.tables import Tables
from crdtsync.hub.kit.catalogue import OWN_PREFIXES

COUNTERS = "SHOW GLOBAL STATUS WHERE variable_name RLIKE '^Com_(alter|create|drop|rename)_'"
KEPT_SECONDS_MAX = 600.0


class Listing:
    def __init__(self, db: Database, tables: Tables) -> None:
        self._db, self._tables = db, tables
        self.objects: list[MySQLObject] = []
        self._digest, self._changes = "", 0
        self._by_definition: dict[str, list[MySQLObject]] = {}  # of each table
        self._counters: list[object] = []
        self._changed_at = self._stale_at = 0.0

    @property
    def version(self) -> str:
        """It never returns to an earlier value.  Its reader may have got the objects of the time between the two."""
        return f"{self._changes}/{self._digest}"

    def forget(self) -> None:
        self._stale_at = 0.0

    def refresh(self) -> Listing:
        counters, now = self._db.query(COUNTERS), time.monotonic()
        if counters != self._counters:
            self._changed_at = self._stale_at = now
        if now >= self._stale_at:
            self.objects, self._counters = self._read(), counters
            digest = sha256(repr([(each.id, each.definition) for each in self.objects]).encode()).hexdigest()
            if digest != self._digest:
                self._digest, self._changes = digest, self._changes + 1
            self._stale_at = now + min(max(now - self._changed_at, 1.0), KEPT_SECONDS_MAX)
        return self

    def _read(self) -> list[MySQLObject]:
        home, listed = self._db.address.database, sorted(self._db.texts("SHOW FULL TABLES"))
        kinds = {name: kind for name, kind in listed if not name.startswith(OWN_PREFIXES)}
        found = {name: self._tables.get(f"{home}.{name}") for name in kinds if kinds[name] not in ("VIEW", "SEQUENCE")}
        tables = {name: table for name, table in found.items() if table is not None}
        programs, known = Programs(self._db, tables, kinds), self._by_definition
        self._by_definition = {
            table.definition: known.get(table.definition)
            or self._marked(objects_of(table, self._tables.resource_of, programs.portable))
            for table in tables.values()
        }
        return [*chain.from_iterable(self._by_definition.values()), *self._marked(programs.objects())]

    def _marked(self, objects: Iterable[MySQLObject]) -> list[MySQLObject]:
        return [replace(each, is_from_mariadb=self._db.server.is_mariadb) for each in objects]
