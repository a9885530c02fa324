"""Checks that the server has enough connections for the hub."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors.mysql.database import Database, text_literal
from crdtsync.hub.connectors.mysql.services import how_to_set
from crdtsync.hub.connectors.sql.capacity import shortage

LIMITS = "SELECT @@max_connections, @@session.max_user_connections, CURRENT_USER()"


def problems(db: Database) -> Iterator[Problem]:
    ((of_server, of_user, account),) = db.texts(LIMITS)
    ((_, connected),) = db.texts("SHOW GLOBAL STATUS LIKE 'Threads_connected'")
    user, needed = "@".join(map(text_literal, account.rsplit("@", 1))), db.connections_needed

    def for_server(more: int) -> str:
        return how_to_set(db, ("max_connections", of_server + more))

    def for_user(more: int) -> str:
        return f"As an administrator, run: ALTER USER {user} WITH MAX_USER_CONNECTIONS {of_user + more};"

    yield from shortage("The server", of_server, needed, for_server, int(connected) - 1)
    if of_user > 0:
        yield from shortage(f"The user {user}", of_user, needed, for_user)
