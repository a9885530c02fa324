"""Finds what the hub has put into a file, and takes it out."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.connectors.sql import hub_marks, quote
from crdtsync.hub.connectors.sql.own_tables import STAMP, STAMP_STAYS, TABLE, own_tables, shared_table
from crdtsync.hub.connectors.sqlite import guards
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.user_triggers import replace_trigger
from crdtsync.hub.kit.hub_objects import GUARD, MARK, HubObject, Use

TRIGGERS, VIEW = "triggers", "view"
# The ends of the names of the tables that triggers fill.
CHANGES, REUSED = "changes", "reused"
ALL_TRIGGERS = "SELECT name, tbl_name, sql FROM sqlite_master WHERE type = 'trigger' ORDER BY rowid"


def triggers_on(system: str, table: str, log: str = CHANGES) -> HubObject:
    """All that fill one of the hub's tables from one of the application's."""
    return HubObject(TRIGGERS, f"crdtsync_{system}_{log}", table, serves_reading=True)


def change_log(system: str) -> list[HubObject]:
    """What the hub needs to read a file, apart from the triggers."""
    view, changes, epoch = (f"crdtsync_{system}_{end}" for end in ("tables", CHANGES, "epoch"))
    return [
        HubObject(kind, name, serves_reading=True) for kind, name in ((VIEW, view), (TABLE, epoch), (TABLE, changes))
    ]


def reuse_log(system: str) -> list[HubObject]:
    """The ids that SQLite has handed out twice tell rows apart for as long as the hub uses the file at all."""
    return [HubObject(TABLE, f"crdtsync_{system}_{end}") for end in ("freed", REUSED)]


def write_stamps(system: str) -> HubObject:
    return shared_table(f"crdtsync_{system}_writes")


def objects(db: Transaction, system: str, use: Use) -> Iterator[HubObject]:
    """In the order of their removal: a trigger fails without the tables that it names."""
    triggers, resources = db.rows(ALL_TRIGGERS), {name.lower(): name for name in use.resources}
    for log in (CHANGES, REUSED) if use.read else ():
        tables = (table for name, table, _ in triggers if name.startswith(f"crdtsync_{system}_{log}:"))
        yield from (triggers_on(system, resources.get(each.lower(), each), log) for each in dict.fromkeys(tables))
    has_guards = False
    for name, declared, definition in triggers:
        if guards.CONDITION in definition and guards.unguarded(definition) != definition:
            has_guards, table = True, resources.get(declared.lower(), str(declared))
            yield from [HubObject(GUARD, name, table, is_shared=True)] if use.written else []
            yield from [HubObject(STAMP, name, table, stays=STAMP_STAYS)] if name.startswith("crdtsync_") else []
    further = [write_stamps(system).name, guards.TABLE] if use.written or not has_guards else []
    candidates = change_log(system) if use.read else []
    # The reuse log outlasts the reading.  If triggers fill it although this hub does not read, it is another hub's.
    if use.read or not any(name.startswith(f"crdtsync_{system}_{REUSED}:") for name, _, _ in triggers):
        candidates += reuse_log(system)
    yield from (each for each in (*candidates, *own_tables(system, *further)) if db.entry(each.name))


def remove(db: Transaction, found: HubObject) -> None:
    if found.kind == TRIGGERS:
        for name, table, _ in db.rows(ALL_TRIGGERS):
            if name.startswith(f"{found.name}:") and table.lower() == found.table.lower():
                db.execute(f"DROP TRIGGER {quote(name)}")
    elif found.kind == GUARD:
        replace_trigger(db, found.name, guards.unguarded)
    elif found.kind == MARK:
        db.execute(f"DELETE FROM {hub_marks.TABLE} WHERE hub = ?", (found.name,))
    else:
        db.execute(f"DROP {found.kind.upper()} {quote(found.name)}")
