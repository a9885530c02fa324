"""Gives a copy's table and columns the new names of its model, if its flow has `follow_renames`.

Each system has names of its own, which follow what its tables really have.  So rows go on arriving under the old names
until the copy is renamed, and for ever if that is refused.  A name that a person has given in the copy stays.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from crdtsync.hub.kit.alterations import alterations_of
from crdtsync.hub.kit.catalogue import Catalogue, SchemaRefused, TableDefinition
from crdtsync.hub.rules.migrations.models import load_model
from crdtsync.hub.rules.migrations.tracker import Tracker
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness
from crdtsync.hub.spec import Flow, HubConfig, Naming
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

TABLE = ""  # in `Known.names`, in place of a column's first name
ASIDE = "crdtsync_"  # for a moment, it begins the name of one of two columns that exchange their names

Carry = Callable[[Flow, str, str], None]  # before a rename: the flow, the column or `TABLE`, and the new name


def is_unnoted(store: State, flow: Flow, table: TableDefinition | None) -> bool:
    """Whether a table that is read may have had a rename for which its flow does not have the names yet."""
    if (model := load_model(store, flow.system, table.name if table else flow.resource)) is None:
        return False
    if table is None or not table.columns:
        return not model.is_missing
    names = [column.name for column in table.columns]
    has_moved = [name for name in names if name in model.columns] != [name for name in model.columns if name in names]
    has_new, has_lost = not set(names) <= set(model.columns), not set(model.columns) <= set(names)
    has_returned = not set(names).isdisjoint(model.dropped_columns)
    return has_moved or has_returned or (has_new and (has_lost or any(field.pii for field in flow.fields.values())))


def returning_columns(store: State, flow: Flow, table: TableDefinition) -> set[str]:
    """Return those that were dropped and added again, while the records still have their former values."""
    model = load_model(store, flow.system, table.name)
    return {name for name in model.dropped_columns if table.column(name)} if model else set()


class Renames:
    """For one look at the tables of a system."""

    def __init__(self, config: HubConfig, store: State, tracker: Tracker, catalogue: Catalogue, carry: Carry) -> None:
        self._config, self._store, self._tracker, self._catalogue = config, store, tracker, catalogue
        self._alterations, self._carry = alterations_of(catalogue), carry
        self._has_altered = False
        self.warnings: list[str] = []

    def is_due(self, flow: Flow) -> bool:
        """Whether the table is to get a new name, or has just got it."""
        reader = self._config.model_of(flow)
        if not (flow.follow_renames and reader):
            return False
        shared = [reader.first_resource, *Known.load(self._store, flow).names.get(TABLE, ())]
        is_portable = "." not in reader.resource or self._type_of(flow) in (self._type_of(reader), "delta")
        return is_portable and flow.resource != reader.resource and flow.resource in shared

    def _type_of(self, flow: Flow) -> str:
        return self._config.systems[flow.system].type

    def follow(self, likeness: Likeness, table: TableDefinition | None) -> bool:
        """Returns whether the table is between two names, so that nothing else may alter it now."""
        flow, known = likeness.flow, Known.load(self._store, likeness.flow)
        if not flow.follow_renames or not (known.is_ours or table is None):
            return False
        self._note_names_of_model(likeness, known)
        is_due, columns = self.is_due(flow), self._due_columns(likeness, known)
        if not (is_due or columns):
            return False
        if table is not None and self._is_read(flow) and not self._is_traced(flow, table):
            return True
        try:
            with self._tracker.renaming(flow):
                self._rename_columns(flow, table, columns)
                if is_due:
                    self._rename_table(flow, table, likeness.model_flow.resource)
        except SchemaRefused as error:
            if not error.is_passing:
                self.warnings.append(
                    f"The table {flow.resource} in {flow.system} cannot get the new names that it has in "
                    f"{flow.table_like}: {error}. Its rows still arrive. Remove the cause, or `follow_renames`."
                )
            return error.is_passing
        return True

    def finish(self) -> None:
        """Let the tracker find the renames in the tables that it follows."""
        if self._has_altered:
            self._tracker.look(self._catalogue)

    def _is_read(self, flow: Flow) -> bool:
        return self._tracker.is_used and any(each.inbound for each in self._config.flows_on(flow.link))

    def _is_traced(self, flow: Flow, table: TableDefinition) -> bool:
        model = load_model(self._store, flow.system, table.name)
        return model is not None and model.identity is not None

    def _note_names_of_model(self, likeness: Likeness, known: Known) -> None:
        reader, names = likeness.model_flow, dict(known.names)
        table = {TABLE: reader.resource} if reader.resource != reader.first_resource else {}
        for first, name in (reader.renamed | table).items():
            names[first] = list(dict.fromkeys([*names.get(first, ()), name]))
        replace(known, names=names).save(self._store, likeness.flow)

    def _due_columns(self, likeness: Likeness, known: Known) -> dict[str, str]:
        """The new names, by the present ones."""
        flow, reader, due = likeness.flow, likeness.model_flow, {}
        for theirs, ours in likeness.names().items():
            first = reader.first_name(theirs)
            is_shared = ours.removeprefix(ASIDE) in (first, *known.names.get(first, ()))
            if theirs != ours and flow.first_name(ours) == first and is_shared:
                due[ours] = theirs
        return due

    def _rename_columns(self, flow: Flow, table: TableDefinition | None, due: dict[str, str]) -> None:
        firsts, present = (
            {name: flow.first_name(name) for name in due},
            {each.name for each in table.columns} if table else set(),
        )
        while due:
            free = (name for name, new in due.items() if new not in due and (new not in present or name not in present))
            if (name := next(free, None)) is not None:
                new = due.pop(name)
            elif (name := next((name for name in due if name in due.values()), None)) is not None:
                new = ASIDE + name
                due[new], firsts[new] = due.pop(name), firsts[name]
            else:
                raise SchemaRefused(f"it has a column {min(due.values())!r} already")
            note = partial(Naming.with_column, first=firsts[name], name=new)
            self._rename(flow, name, new, note, exists=name in present)
            present = present - {name} | {new} if name in present else present

    def _rename_table(self, flow: Flow, table: TableDefinition | None, name: str) -> None:
        if table is not None and any(each.resource == name for each in self._config.flows_of(flow.system)):
            raise SchemaRefused(
                "another table has that name", is_passing=any(map(self.is_due, self._config.flows_of(flow.system)))
            )
        self._rename(flow, TABLE, name, partial(Naming.with_resource, name=name), exists=table is not None)

    def _rename(self, flow: Flow, column: str, name: str, note: Callable[[Naming], Naming], *, exists: bool) -> None:
        """What does not exist is yet to be created, or was renamed just before the hub was killed."""
        if exists:
            self._carry(flow, column, name)
            if column:
                self._alterations.rename_column(flow.resource, column, name)
            else:
                self._alterations.rename_table(flow.resource, name)
            log.info("%s: renamed %s to %s", flow.system, ".".join(filter(None, [flow.resource, column])), name)
            self._has_altered = True
        if not (exists and self._is_read(flow)):
            self._tracker.note_names(flow, note)
