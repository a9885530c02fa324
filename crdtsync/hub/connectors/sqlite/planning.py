"""Says what a start would create or alter in a file, for `hub plan`.

The triggers come from the code that installs them.  That needs the tables, so the new ones are created in memory.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.sql.own_tables import needed_tables, shared_table
from crdtsync.hub.connectors.sql.planning import AT_FIRST_WRITE, missing, of_rules
from crdtsync.hub.connectors.sqlite import guards, removal
from crdtsync.hub.connectors.sqlite.catalogue import SQLiteDialect
from crdtsync.hub.connectors.sqlite.change_table import ChangeTable
from crdtsync.hub.connectors.sqlite.database import Database, Transaction
from crdtsync.hub.connectors.sqlite.ids import SQLiteNumbering
from crdtsync.hub.connectors.sqlite.installation import Installation
from crdtsync.hub.connectors.sqlite.migrations import KEPT_IDENTITY
from crdtsync.hub.kit.prospects import Change, ComingTable, Prospect
from crdtsync.hub.spec import Flow


def changes(database: Database, system: str, flows: Sequence[Flow], prospect: Prospect) -> Iterator[Change]:
    read = [flow for flow in flows if flow.inbound]
    with ExitStack() as stack:
        new = stack.enter_context(_in_memory(database, flows, prospect))
        db = stack.enter_context(database.reading() if database.path.exists() else _in_memory(database, flows))
        places = [(place, [flow for flow in read if place.has(flow.resource)]) for place in (db, new)]
        recording = {name: text for place, some in places for name, text in _recording(place, system, some).items()}
        numbering, watching = SQLiteNumbering(database, system), dict[str, str]()
        for place, some in places:
            for flow in (flow for flow in some if flow.resource in prospect.local_ids):
                watching |= numbering.needed_triggers(place, flow)
        if not database.path.exists():
            yield Change("create", "file", database.file_name)
        yield from missing(needed_tables(system, flows, prospect.term), db.has)
        yield from missing(removal.change_log(system) if read else (), db.has)
        yield from missing(removal.reuse_log(system) if watching else (), db.has)
        yield from missing([shared_table(guards.TABLE)] if _has_guards(prospect) else (), db.has)
        unread = {flow.resource for flow in flows if flow.outbound and not flow.dry_run} - {f.resource for f in read}
        yield from missing([removal.write_stamps(system)] if unread else (), db.has, AT_FIRST_WRITE)
        yield from _of_triggers(db, recording | watching, f"{ChangeTable(db, system).name}:" if read else None)
    yield from of_rules(prospect, "trigger")


def _has_guards(prospect: Prospect) -> bool:
    """The trigger that sets a time stamp has one too."""
    return prospect.has_guards or any(rule.kind == "stamp" for each in prospect.tables.values() for rule in each.rules)


def _recording(db: Transaction, system: str, flows: Sequence[Flow]) -> dict[str, str]:
    """Return the triggers that record changes, by name.  The plan reports a table that cannot be read elsewhere."""
    with suppress(Unavailable):
        needed = Installation(ChangeTable(db, system), flows).needed.values()
        return {name: text for triggers in needed for name, text in triggers.statements().items()}
    return {}


def _of_triggers(db: Transaction, needed: dict[str, str], renewed: str | None) -> Iterator[Change]:
    """A start drops the triggers that it does not need, if their names begin with `renewed`."""
    present = {name: KEPT_IDENTITY.sub("", text) for name, _, text in db.rows(removal.ALL_TRIGGERS)}
    for name, text in needed.items():
        if present.get(name) != text:
            yield Change("alter" if name in present else "create", "trigger", name)
    unneeded = (name for name in present if renewed and name.startswith(renewed) and name not in needed)
    yield from (Change("drop", "trigger", name) for name in unneeded)


@contextmanager
def _in_memory(database: Database, flows: Sequence[Flow], prospect: Prospect | None = None) -> Iterator[Transaction]:
    """Yield a database that has only the new tables, with their indexes."""
    with closing(sqlite3.connect(":memory:")) as connection:
        for table in (each for each in prospect.tables.values() if each.is_new) if prospect else ():
            for statement in _statements(table):
                with suppress(sqlite3.Error):  # a start leaves out what SQLite refuses, too
                    connection.execute(statement)
        yield Transaction(connection, database.file_name, flows=flows)


def _statements(table: ComingTable) -> list[str]:
    if table.exact:
        return [text for each in table.exact if each.id.kind in ("table", "index") for text in each.statements]
    dialect, unique = SQLiteDialect(), (rule for rule in table.rules if rule.kind == "unique index")
    return dialect.create_tables([table.definition]) + [
        dialect.definition_of(each, table.definition) for each in unique
    ]
