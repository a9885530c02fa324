"""Takes back the hub's own settings once they make the server refuse the application.

The server refuses updates and deletions in a published table unless each publication has all columns of its replica
identity.  So a migration can turn a `REPLICA IDENTITY FULL` of the hub's, or a table's place in the hub's publication,
into an outage.  Both are found by the hub's records and not by its flows, since a table may have lost its flow.
"""

from __future__ import annotations

import logging
from collections.abc import Collection

from psycopg2 import errors

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.postgres import old_rows
from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.relations import tree_sql
from crdtsync.hub.kit.hub_objects import REPLICA_IDENTITY_OF, HubObject, Inventory

log = logging.getLogger("crdtsync.hub")

# The application is refused meanwhile, so the hub waits longer than usual, but still less than `deadlock_timeout`.
PATIENCE = "SET LOCAL lock_timeout = 900"
# The tables that have REPLICA IDENTITY FULL, each with the other identities that the server would accept for it.
WITH_FULL_IDENTITY = """
    SELECT c.oid::int8, format('%I.%I', nspname, relname), ARRAY['NOTHING'] || ARRAY(
        SELECT 'USING INDEX ' || quote_ident(x.relname) FROM pg_index JOIN pg_class x ON x.oid = indexrelid
        WHERE indrelid = c.oid)
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relreplident = 'f'
"""
# The tables of a publication, each with whether that makes the server refuse updates in it or in a partition.
ENTRIES = f"""
    SELECT prrelid::int8, prrelid::regclass::text, (pubupdate OR pubdelete) AND EXISTS (
        SELECT FROM ({tree_sql("prrelid")}) tree JOIN pg_class c ON c.oid = tree.oid AND relkind = 'r'
        LEFT JOIN pg_index ON indrelid = c.oid AND indisvalid AND indimmediate
            AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident)
        WHERE relreplident != 'f' AND indrelid IS NULL OR EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped
                AND (relreplident = 'f' OR attnum = ANY (indkey[:indnkeyatts - 1]))
                AND (attgenerated = 'v' OR attgenerated = 's' AND to_json(p) ->> 'pubgencols' != 's')))
    FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid WHERE pubname = %s
"""
IS_OUT = (
    "The table is out of the hub's publication, so that your application can change it. Once it can be read again, the "
    "hub compares all its rows."
)


def restore_identities(db: Database, inventory: Inventory) -> bool:
    """Undo each `FULL` of the hub's that is now ruled out.  Returns False if a table was too busy for that."""
    noted = (each for each in inventory.objects() if each.kind == REPLICA_IDENTITY_OF and each.former)
    own: dict[int | str, HubObject] = {}  # a rename keeps a table's OID, and a restored dump keeps its name
    for each in (each for each in noted if each.former["now"] == "FULL"):
        own |= {each.former["oid"]: each, each.name: each}
    is_done = True
    with db.catalog.one_look():
        for oid, name, settings in db.catalog.rows(WITH_FULL_IDENTITY) if own else ():
            if (record := own.get(oid) or own.get(name)) and (reason := old_rows.against_full(db, [oid])):
                setting = record.former["was"] if record.former["was"] in settings else "DEFAULT"
                statement = f"ALTER TABLE {name} REPLICA IDENTITY {setting};"
                if _run(db, statement, reason):
                    inventory.forget(record)
                else:
                    is_done = False
    return is_done


def withdraw_tables(db: Database, added: Collection[int], read: Collection[int]) -> dict[int, str]:
    """Take tables out of the hub's publication if it makes the server refuse their updates.

    `added` are the OIDs of the tables that the hub has published, and `read` those of the ones that it can read now.
    Returns a remark for the status about each of the others that is out, or that should be.
    """
    if not (unread := set(added).difference(read)):
        return {}
    remarks = dict.fromkeys(unread, IS_OUT)
    for oid, name, is_refused in db.query(ENTRIES, db.publication):
        statement = f"ALTER PUBLICATION {sql.quote(db.publication)} DROP TABLE ONLY {name};"
        reason = f"The server refuses updates of {name} while it is published."
        if oid not in unread or not is_refused:
            remarks.pop(oid, None)
        elif not _run(
            db, statement, f"{reason} The hub cannot read its changes until it has a valid replica identity."
        ):
            remarks[oid] = f"{reason} The hub has not been able to end that with: {statement}"
    return remarks


def _run(db: Database, statement: str, reason: str) -> bool:
    try:
        db.query(f"{PATIENCE}; {statement}")
    except (errors.LockNotAvailable, errors.InsufficientPrivilege, errors.UndefinedTable, errors.UndefinedObject):
        return False
    log.warning("%s: %s To let the application write, the hub has run: %s", db.fence.system, reason, statement)
    return True
