"""The triggers of one system, with their effects in terms of entities and fields."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from crdtsync.hub.connectors import sql
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.kit.catalogue import Column, TableDefinition
from crdtsync.hub.kit.triggers import ANY_COLUMN, TableChange, Trigger
from crdtsync.hub.spec import Flow

KEY = ""  # in place of a field


class Effect(NamedTuple):
    entity: str
    field: str  # or KEY, or ANY_COLUMN

    def overlaps(self, other: Effect) -> bool:
        return self.entity == other.entity and (self.field == other.field or ANY_COLUMN in (self.field, other.field))


class Side:
    """A system that is no database has no triggers, and nothing is known of its tables."""

    def __init__(
        self,
        name: str,
        flows: Sequence[Flow],
        triggers: Sequence[Trigger] = (),
        describe: Callable[[str], TableDefinition | None] | None = None,
        *,
        is_hidden: bool = False,
        is_described: bool = True,
        awaits_copy: Callable[[str], bool] = lambda table: False,
    ) -> None:
        """`is_hidden`: it may have triggers that the hub cannot see.  `is_described`: they have been read.

        `awaits_copy` says whether the hub has yet to create a table there, together with its triggers.
        """
        self.awaits_copy, self.is_described = awaits_copy, is_described
        self.name, self.triggers, self.is_hidden, self._describe = name, triggers, is_hidden, describe
        flows = [flow for flow in flows if not flow.dry_run and not flow.movements]
        self.writers = grouped([flow for flow in flows if flow.outbound], lambda flow: flow.resource)
        self._readers = grouped([flow for flow in flows if flow.inbound], lambda flow: flow.resource)
        self._readers_of = grouped([flow for flow in flows if flow.inbound], lambda flow: flow.entity)
        self._on = grouped(triggers, lambda trigger: trigger.table)

    @property
    def is_database(self) -> bool:
        return self._describe is not None

    def readers_of(self, entity: str) -> Sequence[Flow]:
        return self._readers_of.get(entity, ())

    def fired_by(self, table: str, event: str, *, through: Callable[[str], bool]) -> list[Trigger]:
        """The triggers of an event, and those that they set off in the tables that `through` accepts."""
        fired, waiting = list[Trigger](), [(table, event)]
        while waiting:
            table, event = waiting.pop()
            for trigger in self._on.get(table, ()):
                if event in trigger.events and trigger not in fired:
                    fired.append(trigger)
                    waiting += [(each.table, each.event) for each in trigger.changes if through(each.table)]
        return fired

    def fired_in(self, entity: str, event: str) -> list[Trigger]:
        """The triggers that run when the application changes a record here."""
        flows = self.readers_of(entity)
        return [each for flow in flows for each in self.fired_by(flow.resource, event, through=lambda _: True)]

    def sent_effects(self, trigger: Trigger) -> Iterator[Effect]:
        """Those that the hub reads, and passes on."""
        for table, column in touched(trigger):
            for flow in self._readers.get(table, ()):
                yield from (Effect(flow.entity, field) for field in fields_in(flow, column))

    def table(self, flow: Flow) -> TableDefinition | None:
        return self._describe(flow.resource) if self._describe else None

    def column(self, flow: Flow, field: str) -> Column | None:
        """The column of a field in a database."""
        table = self.table(flow)
        columns = table.columns if table else ()
        return next((each for each in columns if field in fields_in(flow, each.name.lower())), None)

    def supplies(self, effect: Effect) -> bool:
        """Whether the hub reads the field here.  A table with `table_like` may be about to get it."""
        flows = self.readers_of(effect.entity)
        if effect.field in (KEY, ANY_COLUMN) or any(flow.transform for flow in flows):
            return bool(flows)
        if self.is_database and not (self.is_hidden or any(flow.may_create_table for flow in flows)):
            return any(self.column(flow, effect.field) for flow in flows)
        return any(not flow.map or effect.field in map(str.lower, flow.map) for flow in flows)


def touched(trigger: Trigger) -> Iterator[tuple[str, str]]:
    """(table, column) for all that it sets."""
    for change in (TableChange(trigger.table, "UPDATE", trigger.stamps), *trigger.changes):
        yield from ((change.table, column) for column in sorted(change.columns))


def fields_in(flow: Flow, column: str) -> list[str]:
    """The fields that a flow has in a column.  All names are in lower case, since databases differ in that."""
    if column == ANY_COLUMN:
        return [ANY_COLUMN]
    if column in map(str.lower, sql.key_columns(flow)):
        return [KEY]
    if flow.map:
        return [name.lower() for name, path in flow.map.items() if column in map(str.lower, sql.columns_in([path]))]
    column = next((first.lower() for first, name in flow.renamed.items() if name.lower() == column), column)
    is_listed = flow.all_columns or not flow.fields or column in map(str.lower, flow.fields)
    return [column] if is_listed or not flow.inbound else []
