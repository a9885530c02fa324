"""Decides which tables need `REPLICA IDENTITY FULL`, so that the log has the old values of their counters."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import Relation
from crdtsync.hub.spec import Flow

# These two give a name for the OID of each table that has such a thing.
COLUMN_LISTS = """
    SELECT prrelid::int8, pubname FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
    WHERE prattrs IS NOT NULL
"""
UNPUBLISHED_COLUMNS = """
    SELECT attrelid::int8, attname FROM pg_attribute WHERE NOT attisdropped
        AND (attgenerated = 'v' OR attgenerated = 's' AND EXISTS (SELECT FROM pg_publication WHERE pubgencols != 's'))
"""


def lacking_parts(db: Database, table: Relation, flow: Flow) -> list[Relation]:
    """Return the table and its partitions, as far as the flow needs their old rows and the log lacks those."""
    if not sql.counter_columns([flow], table.columns):
        return []
    return [part for part in (table, *db.catalog.partitions(table)) if len(part.identity) < len(part.columns)]


def statements(parts: Sequence[Relation]) -> str:
    return " ".join(f"ALTER TABLE {part.sql} REPLICA IDENTITY FULL;" for part in parts)


def obstacle(db: Database, table: Relation, parts: Sequence[Relation]) -> str:
    """Say why the hub cannot run the `statements`, or return an empty string."""
    if reason := ruled_out(db, table, parts):
        return reason
    return "" if all(db.catalog.access(part.oid).is_owner for part in parts) else f"Run: {statements(parts)}"


def ruled_out(db: Database, table: Relation, parts: Sequence[Relation]) -> str:
    """Say why nobody should run the `statements`, or return an empty string.

    The server refuses the application's updates if a publication leaves out a column of the replica identity.
    """
    oids, version = [part.oid for part in parts], db.server.version
    if version >= 15_0000 and (name := _first_name(db, COLUMN_LISTS, [table.oid, *oids])):
        return f"The publication {name} lists columns of the table, which rules out REPLICA IDENTITY FULL."
    if version >= 18_0000 and (name := _first_name(db, UNPUBLISHED_COLUMNS, [table.oid])):
        return f"The generated column {name!r} is not published, which rules out REPLICA IDENTITY FULL."
    return ""


def _first_name(db: Database, query: str, tables: Sequence[int]) -> str:
    return min((name for oid, name in db.catalog.rows(query) if oid in tables), default="")
