"""Finds out, from a database alone, whether a hub is running with it.

A mark that advances proves that, but an idle hub renews none, and a hub with SQLite only about once a minute.  So each
kind of database is also asked for the reader of its log, which a hub keeps while it is idle.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, cast

from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.sql import hub_marks, quote
from crdtsync.hub.kit.waiting import looks

if TYPE_CHECKING:
    from crdtsync.hub.connectors.mysql import MySQL
    from crdtsync.hub.connectors.postgres import Postgres
    from crdtsync.hub.connectors.sqlite import SQLite

REACTION_SECONDS = 3.0  # for which a running hub may take to show itself
LINGER_SECONDS = 6.0  # for which a server may list a reader that has left

ACTIVE_SLOT = "SELECT 1 FROM pg_replication_slots WHERE active AND slot_name = %s"
# A replica's session has no default database.
LOG_READERS = "SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%' AND DB = DATABASE()"


def is_in_use(connector: Connector) -> bool:
    """Return whether a hub runs the connector's system.  It takes some seconds.  Raises Unavailable."""
    before = _marks(connector)
    if not before:
        return False
    has_reader = {"sqlite": _reads_file, "postgres": _reads_slot}.get(connector.system.type, _reads_binary_log)
    return has_reader(connector) or _marks(connector) != before


def _marks(connector: Connector) -> dict[str, int]:
    return {mark.hub: mark.counter for mark in connector.identity().marks if mark.system == connector.system.name}


def _stays(is_listed: Callable[[], object]) -> bool:
    return all(is_listed() for _ in looks(LINGER_SECONDS))


def _reads_slot(connector: Connector) -> bool:
    from crdtsync.hub.connectors.postgres.database import unavailable_on_error

    postgres = cast("Postgres", connector)
    with unavailable_on_error():
        return _stays(lambda: postgres.db.one(ACTIVE_SLOT, postgres.publication.slot))


def _reads_binary_log(connector: Connector) -> bool:
    """The server does not say whose a reader is, so one counts only if no other system has left a mark."""
    from crdtsync.hub.connectors.mysql.database import Database, unavailable_on_error

    if any(mark.system != connector.system.name for mark in connector.identity().marks):
        return False
    with unavailable_on_error(), closing(Database(cast("MySQL", connector).settings, connector.folder)) as db:
        return _stays(lambda: db.query(LOG_READERS))


def _reads_file(connector: Connector) -> bool:
    """SQLite lists no readers.  But a hub at once drops any trigger with its prefix that it does not need."""
    with _spare_trigger(cast("SQLite", connector)) as exists:
        return any(not exists() for _ in looks(REACTION_SECONDS))


@contextmanager
def _spare_trigger(connector: SQLite) -> Iterator[Callable[[], bool]]:
    """Create a trigger that never fires, and yield a function that tells whether it is still there."""
    from crdtsync.hub.connectors.sqlite.database import Database
    from crdtsync.hub.connectors.sqlite.removal import triggers_on

    name = f"{triggers_on(connector.system.name, hub_marks.TABLE).name}:probe"
    database = Database(connector.folder, connector.settings.path, connector.settings.timeout)

    def exists() -> bool:
        with database.reading() as db:
            return bool(db.one("SELECT 1 FROM sqlite_master WHERE name = ?", name))

    with database.writing() as db:
        event = f"AFTER DELETE ON {hub_marks.TABLE} WHEN 0"
        db.execute(f"CREATE TRIGGER IF NOT EXISTS {quote(name)} {event} BEGIN SELECT 1; END")
    try:
        yield exists
    finally:
        with database.writing() as db:
            db.execute(f"DROP TRIGGER IF EXISTS {quote(name)}")
