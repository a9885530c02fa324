"""What `hub forget` reports about the places that migrations and removals have left behind."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from crdtsync.errors import BucketNotHeld
from crdtsync.hub.config.added import stored_additions
from crdtsync.hub.operations.description import Description
from crdtsync.hub.operations.partitions import partition_state
from crdtsync.hub.operations.reading import Row
from crdtsync.hub.store.inventory import retained
from crdtsync.hub.store.inventory import usage as usages
from crdtsync.hub.store.state import State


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


def retained_by_partitions(store: State, hub: Description, entity: str) -> Iterator[Row]:
    """Any partition may have saved the rows of all."""
    for number in range(hub.partitions[entity]):
        with suppress(BucketNotHeld):
            yield from retained_tables(partition_state(store, number), hub, entity)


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
