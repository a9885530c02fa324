"""Keeps others out of the tables that the hub creates for itself, whatever the database's default privileges say."""

from __future__ import annotations

from crdtsync.hub.connectors.sql import literal


def closed(creation: str, table: str) -> str:
    """Return a statement that creates a table, and one that leaves rights only to its owner.  `table` is in SQL."""
    body = f"""DECLARE role text; BEGIN
        FOR role IN SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
            FROM pg_class, aclexplode(relacl) WHERE oid = {literal(table)}::regclass AND grantee != relowner
        LOOP EXECUTE {literal(f"REVOKE ALL ON {table} FROM ")} || role; END LOOP; END"""
    return f"{creation}; DO {literal(body)}"
