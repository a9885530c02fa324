"""Says what a start would create in a database, for `hub plan`.  The binary log needs nothing of the hub's."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connectors.mysql import marks, row_numbers
from crdtsync.hub.connectors.mysql.catalogue import MySQLDialect
from crdtsync.hub.connectors.mysql.database import Database
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.sql.own_tables import needed_tables, shared_table
from crdtsync.hub.connectors.sql.planning import AT_FIRST_WRITE, missing, of_rules
from crdtsync.hub.kit.prospects import Change, Prospect

IS_KEY = "an invisible primary key, which the server requires"
SETS_LAST_ID = "; an insertion then changes LAST_INSERT_ID()"


def changes(schema: Schema, system: str, prospect: Prospect) -> Iterator[Change]:
    yield from missing(needed_tables(system, schema.flows, prospect.term), schema.tables.get)
    if marks.are_needed(schema.flows):
        yield from missing([shared_table(marks.TABLE)], schema.tables.get, AT_FIRST_WRITE)
    yield from of_rules(prospect)
    yield from _invisible_keys(schema.db, prospect)


def _invisible_keys(db: Database, prospect: Prospect) -> Iterator[Change]:
    dialect = MySQLDialect(is_mariadb=db.server.is_mariadb, version=db.server.version)
    for resource, table in ((name, each) for name, each in prospect.tables.items() if each.is_new):
        exact = [statement for each in table.exact if each.id.kind == "table" for statement in each.statements]
        creation = (exact or dialect.create_tables([table.definition]))[0]
        if key := row_numbers.key_for(db, creation):
            detail = IS_KEY + SETS_LAST_ID * key.is_auto_increment
            yield Change("create", "column", f"{resource}.{row_numbers.COLUMN}", detail)
