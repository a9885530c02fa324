"""Says what a start would create in a database, for `hub plan`.  The binary log needs nothing of the hub's."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connectors.mysql import marks
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.sql.own_tables import needed_tables, shared_table
from crdtsync.hub.connectors.sql.planning import AT_FIRST_WRITE, missing, of_rules
from crdtsync.hub.kit.prospects import Change, Prospect


def changes(schema: Schema, system: str, prospect: Prospect) -> Iterator[Change]:
    yield from missing(needed_tables(system, schema.flows, prospect.term), schema.tables.get)
    if marks.are_needed(schema.flows):
        yield from missing([shared_table(marks.TABLE)], schema.tables.get, AT_FIRST_WRITE)
    yield from of_rules(prospect)
