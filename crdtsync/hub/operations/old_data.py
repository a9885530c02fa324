"""Lists and discards the old data that migrations and removals have left behind, and reports it for `hub forget`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.config.added import stored_additions
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.errors import NotFound
from crdtsync.hub.operations.reading import Row, wait_until
from crdtsync.hub.store.inventory import retained
from crdtsync.hub.store.inventory import usage as usages
from crdtsync.hub.store.state import State

NAMED_MAX = 10  # tables in a note


def listed(store: State) -> list[Row]:
    """Return system, table and entity for each table of old data."""
    return [{"system": system, "table": each.name, "entity": each.entity} for system, each in retained.load_all(store)]


def notes(tables: Sequence[Row]) -> Iterator[str]:
    """Yield a note for each system that has some of the `listed` tables."""
    for system, rows in grouped(tables, lambda row: row["system"]).items():
        names = ", ".join(row["table"] for row in rows[:NAMED_MAX])
        rest = f", and {len(rows) - NAMED_MAX:,} more" if len(rows) > NAMED_MAX else ""
        yield f"{system} keeps data from before migrations in {names}{rest}. To drop it, see: crdtsync hub discard"


def chosen(store: State, names: Sequence[str] = ()) -> list[Row]:
    """Return the tables that have one of these names or systems, or all.  Raises NotFound if a name fits none."""
    tables = listed(store)
    if unknown := set(names) - {row[key] for row in tables for key in ("system", "table")}:
        raise NotFound(f"The hub keeps no old data in {min(unknown)!r}.", hint="`crdtsync hub discard` lists it.")
    return [row for row in tables if not names or row["system"] in names or row["table"] in names]


def discard(store: State, tables: Sequence[Row], *, wait: float = 30) -> list[Row]:
    """Have the `chosen` tables dropped.  Returns each with a `status`, which is discarded, pending or failed."""
    for row in tables:
        retained.request_discard(store, row["system"], row["table"])
    store.node.sync()

    def outcomes() -> list[Row]:
        return [_outcome_of_discard(store, row) for row in tables]

    deadline = store.clock.monotonic() + wait
    wait_until(store.clock, lambda: all(row["status"] != "pending" for row in outcomes()), deadline)
    return outcomes()


def _outcome_of_discard(store: State, row: Row) -> Row:
    if all(each.name != row["table"] for each in retained.load(store, row["system"])):
        return row | {"status": "discarded", "detail": ""}
    if refusal := retained.refusal_of_discard(store, row["system"], row["table"]):
        return row | {"status": "failed", "detail": f"{refusal}. Remove the cause, and discard it again."}
    return row | {"status": "pending", "detail": "It goes when a hub next looks at the system's copies."}


def retained_tables(store: State, hub: Description, entity: str) -> Iterator[Row]:
    """Yield how far the erasure has come in each table that has old data of the entity."""
    for system, table in retained.of_entity(store, entity):
        about = f"The old data in the table {table.name}."
        has_keeper = any(flow.system == system and flow.table_like and not flow.dry_run for flow in hub.flows)
        if table.key is None or not has_keeper:
            yield _row(system, "manual", f"{about} Erase the record there, or drop the table.")
        elif not table.is_due(store):
            yield _row(system, "erased", about)
        else:
            yield _row(system, "failed" if table.error else "pending", f"{about} {table.error}".rstrip())


def former_places(store: State, hub: Description, entity: str) -> Iterator[Row]:
    """Yield the earlier entities of an entity's table.  For one that has ended, yield the tables that it has had."""
    for addition in (each for system in hub.systems for each in stored_additions(store, system) or ()):
        for former in addition.replaces if addition.entity == entity else ():
            advice = f"Run `crdtsync hub forget {former} KEY` with the key that the record had then."
            yield _row(former, "manual", f"This entity has the records from before a migration. {advice}")
    if entity in hub.entities:
        return
    listed = {(system, table.name) for system, table in retained.of_entity(store, entity)}
    for system, usage in usages.load_all(store).items():
        for name in (each.name for each in usage.tables if each.entity == entity and (system, each.name) not in listed):
            yield _row(system, "manual", f"The hub no longer writes {name}. If the record is still there, erase it.")


def _row(place: str, status: str, detail: str) -> Row:
    return {"place": place, "flow": "", "status": status, "detail": detail}
