"""What `hub plan` tells a connector about a coming start, and what the connector answers."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from crdtsync.hub.kit.catalogue import SchemaObject, TableDefinition
from crdtsync.hub.kit.rules import Rule
from crdtsync.hub.kit.terms import Term


class Change(NamedTuple):
    """Something that a start would do to the catalogue of a database."""

    action: Literal["create", "alter", "drop"]
    kind: str  # a noun for people, such as "replication slot"
    name: str
    detail: str = ""  # a clause that says what changes, or when


@dataclass
class ComingTable:
    """A copy that a start would create, or to which it would add rules."""

    definition: TableDefinition
    is_new: bool
    exact: list[SchemaObject] = field(default_factory=list)  # of an exact copy, the table and all that belongs to it
    rules: list[Rule] = field(default_factory=list)  # of any other, those that it would get


@dataclass
class Prospect:
    """What the hub has decided about a database, apart from that which follows from the connector's flows."""

    tables: Mapping[str, ComingTable]  # by resource
    term: Term  # like those in which the connector would work
    has_guards: bool  # the hub would put a guard into a trigger, or copy a trigger with one
    local_ids: Collection[str]  # the resources that have local ids

    def new_table(self, resource: str) -> ComingTable | None:
        table = self.tables.get(resource)
        return table if table is not None and table.is_new else None
