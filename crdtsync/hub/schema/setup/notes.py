"""What `hub init` tells a person about the tables of the file and of each target."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.config.ids import is_local
from crdtsync.hub.connectors.numbering import Numbering
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.names import listed
from crdtsync.hub.schema.setup.targets import Target
from crdtsync.hub.spec import HubConfig

KEPT_UNTIL_DECIDED = "Rows that differ from the source's under the same key wait for your decision. Other rows stay."
GUARDS = (
    "If you have triggers in {}, the hub alters them so that its own writes do not repeat their effects. "
    "`crdtsync hub plan` lists each change."
)
UNUSED = (
    "Once the hub runs with this file, remove the slots and triggers that it no longer needs: "
    "crdtsync hub remove {} --unused"
)
COPY_TURNS = (
    "{0} has been a copy. Rows that only {0} has are added to the others, but its edits and deletions of copied rows "
    "are undone. So begin to write there once the hub runs with this file."
)


def loose_ends(subjects: list[Subject], among: list[Subject] | None = None) -> Iterator[str]:
    names = {subject.table.name for subject in subjects}
    for table in (subject.table for subject in (subjects if among is None else among)):
        for parent in dict.fromkeys(key.table for key in table.foreign_keys if key.table not in names):
            yield f"{table.name} refers to {parent}, which is left out. The values are copied without the foreign key."


def about_schemas(source: Address, targets: list[Target]) -> Iterator[str]:
    for target in targets:
        if target.address.type == source.type and not any(each.exists for each in target.placements):
            yield f"{target.address.name} also gets the views, indexes, functions and triggers that go with the tables."


def about_target(target: Target, *, two_way: bool) -> Iterator[str]:
    name, existing = target.address.name, [each for each in target.placements if each.exists]
    yield from (f"Left out {table} for {name}: {reason}." for table, reason in target.left_out.items())
    if created := len(target.placements) - len(existing):
        yield f"Tables that the hub will create in {name}: {created}."
    if existing:
        effect = "Their rows are merged with the source's." if two_way else KEPT_UNTIL_DECIDED
        yield f"{name} has these tables already: {listed([each.resource for each in existing])}. {effect}"
    for each in target.placements:
        table = each.subject.table
        if lacking := ", ".join(column.name for column in table.columns if column.name not in each.columns):
            yield f"{each.resource} in {name} lacks these columns, which are not copied there: {lacking}."
        if each.resource != table.name and not each.exists:
            yield f"{table.name} is named {each.resource} in {name}."


def about_locks(written: Sequence[Address]) -> Iterator[str]:
    """`written` are the databases to which the hub begins to deliver."""
    if names := [each.name for each in written if each.type == "sqlite"]:
        yield (
            f"An application that writes to {listed(names)} should begin its transactions with BEGIN IMMEDIATE. "
            'Otherwise one that reads first fails with "database is locked" if the hub delivers a change meanwhile.'
        )


def about_lakes(before: HubConfig, after: HubConfig) -> Iterator[str]:
    """A table of Delta Lake keeps its integer columns when an entity gets local ids."""
    changed = {name for name in before.entities if is_local(after, name) and not is_local(before, name)}
    holding = {name for name, each in after.entities.items() if changed & {name, *each.foreign_keys.values()}}
    for lake in (name for name, system in before.systems.items() if system.type == "delta"):
        if tables := [flow.resource for flow in before.flows_of(lake) if flow.entity in holding]:
            yield (
                f"Ids can now be texts such as till-7, which these tables of {lake} cannot hold: {listed(tables)}. "
                "If they exist, move their folders away. The hub then creates and fills them again."
            )


def about_copied_triggers(source: Address, target: Address, db: Numbering) -> Iterator[str]:
    """A SQLite file that was copied from the source has the triggers with which a hub follows that."""
    if target.file is not None and target.file.is_file() and db.has_table(f"crdtsync_{source.name}_changes"):
        yield (
            f"{target.name} has the hub's triggers of {source.name}, which fill a table that nobody empties. Drop the "
            f"triggers, tables and views in {target.name} whose names begin with crdtsync_{source.name}_."
        )
