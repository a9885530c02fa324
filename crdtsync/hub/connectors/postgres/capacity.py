"""Checks that the server is a primary, and has enough connections for the hub."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors.postgres.advice import Advisor
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.sql.capacity import shortage

# A superuser has no limit but the server's.  Any role sees the database, role and name of all sessions.
LIMITS = """
    SELECT pg_is_in_recovery(), current_setting('max_connections')::int,
        CASE WHEN rolsuper THEN 0 ELSE current_setting('superuser_reserved_connections')::int
            + coalesce(current_setting('reserved_connections', true)::int, 0) END,
        in_server, CASE WHEN rolsuper THEN '[]' ELSE json_build_array(
            json_build_array('role', quote_ident(rolname), rolconnlimit, of_role),
            json_build_array('database', quote_ident(datname), datconnlimit, in_database)) END
    FROM pg_roles r, pg_database d, LATERAL (
        SELECT count(*), count(*) FILTER (WHERE usesysid = r.oid), count(*) FILTER (WHERE datid = d.oid)
        FROM pg_stat_get_activity(NULL)
        WHERE datid IS NOT NULL AND usesysid IS NOT NULL
            AND (datid, application_name) != (d.oid, current_setting('application_name'))
    ) others (in_server, of_role, in_database)
    WHERE rolname = session_user AND datname = current_database()
"""
STANDBY = "The server is a standby, where the hub can neither publish tables nor write. In `dsn`, name the primary."


def problems(db: Database) -> Iterator[Problem]:
    ((is_standby, most, reserved, used, limits),) = db.query(LIMITS)
    if is_standby:
        yield Problem(STANDBY, key="dsn")

    def remedy(more: int) -> str:
        return Advisor(db.catalog).setting("max_connections", most + more, needs_restart=True)

    yield from shortage("The server", most - reserved, db.connections_needed, remedy, used)
    for limit in limits:
        yield from _own_limit(db, *limit)


def _own_limit(db: Database, kind: str, name: str, limit: int, used: int) -> Iterator[Problem]:
    def remedy(more: int) -> str:
        return f"As an administrator, run: ALTER {kind.upper()} {name} CONNECTION LIMIT {limit + more};"

    if limit >= 0:
        yield from shortage(f"The {kind} {name}", limit, db.connections_needed, remedy, used)
