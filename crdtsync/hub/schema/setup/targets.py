"""Finds the table of each entity in a target, or names the one that the hub will create."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.schema.setup.addresses import Address
from crdtsync.hub.schema.setup.entities import Subject
from crdtsync.hub.schema.setup.names import Names

NAME_BYTES_MAX = {"postgres": 63, "mysql": 64, "sqlite": 1000, "delta": 255}


@dataclass
class Placement:
    """Where a target has the records of an entity."""

    subject: Subject
    resource: str
    columns: dict[str, str]  # by their names in the source; without those that an existing table lacks
    exists: bool
    has_own_columns: bool = False  # that the source's table lacks
    is_copy: bool = False  # a hub has kept it as a one-way copy, and so knows which of its rows are the source's


@dataclass
class Target:
    address: Address
    placements: list[Placement] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)  # the reason, by the table's name in the source
    numbered: set[str] = field(default_factory=set)  # the entities for whose keys its table has, or gets, a generator


def target_of(address: Address, tables: Sequence[TableDefinition], source: Address, subjects: list[Subject]) -> Target:
    """`tables` are those that it has."""
    target, names = Target(address), Names(NAME_BYTES_MAX[address.type])
    keeps_names = address.type == source.type or address.is_lake
    of_source, similar = {each.table.name for each in subjects}, grouped(tables, lambda each: each.name.casefold())
    # A table whose name is fine as it is keeps it.
    for subject in sorted(subjects, key=lambda each: "." in each.table.name):
        name = subject.table.name if keeps_names else names.take(subject.table.name.replace(".", "_").rstrip())
        # Unless the difference in case is what tells two tables of the source apart.
        alike = {each.name: each for each in similar.get(name.casefold(), ())}
        existing = alike.get(_alike(name, [each for each in alike if each == name or each not in of_source]) or "")
        if existing is None:
            target.placements.append(Placement(subject, name, _new_columns(subject, address, source), exists=False))
        elif reason := _obstacle(subject, existing):
            target.left_out[subject.table.name] = reason
        else:
            shared = _shared(subject, existing)
            has_own = len(shared) < len(existing.columns)
            target.placements.append(Placement(subject, existing.name, shared, exists=True, has_own_columns=has_own))
        if subject.is_numbered and subject.table.name not in target.left_out and _generates_key(subject, existing):
            target.numbered.add(subject.name)
    _leave_out_dependents(target, subjects)
    return target


def _generates_key(subject: Subject, existing: TableDefinition | None) -> bool:
    if existing is None:
        return True
    column = existing.column(_shared(subject, existing)[subject.key[0]])
    return column is not None and column.generated


def _leave_out_dependents(target: Target, subjects: list[Subject]) -> None:
    """A local id cannot be translated for a database that lacks its table."""
    while True:
        absent = {each.name for each in subjects if each.has_local_ids and each.table.name in target.left_out}
        dependents = [each for each in target.placements if absent.intersection(each.subject.foreign_keys.values())]
        if not dependents:
            return
        for placement in dependents:
            target.placements.remove(placement)
            target.left_out[placement.subject.table.name] = "it holds the ids of a table that is left out there"


def _alike(name: str, names: Sequence[str]) -> str | None:
    """The name itself, or the only one that differs from it by case."""
    similar = [each for each in names if each.casefold() == name.casefold()]
    return name if name in names else similar[0] if len(similar) == 1 else None


def _new_columns(subject: Subject, address: Address, source: Address) -> dict[str, str]:
    if address.type == source.type:
        return {column.name: column.name for column in subject.table.columns}
    names = Names(NAME_BYTES_MAX[address.type])
    return {column.name: names.take(column.name.rstrip() or "_") for column in subject.table.columns}


def _shared(subject: Subject, existing: TableDefinition) -> dict[str, str]:
    ours = [column.name for column in subject.table.columns]
    theirs = [column.name for column in existing.columns]
    pairs = {name: _alike(name, [each for each in theirs if each == name or each not in ours]) for name in ours}
    return {name: other for name, other in pairs.items() if other is not None}


def _obstacle(subject: Subject, existing: TableDefinition) -> str:
    if existing.unsupported:
        return f"{existing.name} exists there, but {existing.unsupported}"
    shared = _shared(subject, existing)
    if lacking := [name for name in subject.key if name not in shared]:
        return f"{existing.name} exists there, but lacks the key column {lacking[0]!r}"
    if not subject.key and (lacking := [each.name for each in subject.table.columns if each.name not in shared]):
        return f"{existing.name} exists there, but lacks the column {lacking[0]!r}, and rows without a key need all"
    if subject.has_local_ids and not existing.has_transactions:
        return f"{existing.name} exists there, but has no transactions, which local ids need"
    if shared.keys() == set(subject.key) and len(subject.table.columns) > len(subject.key):
        return f"{existing.name} exists there, but has only the key in common with it"
    return ""
