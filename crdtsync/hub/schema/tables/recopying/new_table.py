"""Creates the table that a successor's flow fills beside the old one, and finds the objects that it gets later."""

from __future__ import annotations

import re
from dataclasses import replace
from functools import cached_property

import msgspec

from crdtsync.hub.connectors.sql.switching import Switch
from crdtsync.hub.kit.alterations import RULE_KINDS, is_unique_key
from crdtsync.hub.kit.catalogue import ObjectId, SchemaObject, in_order
from crdtsync.hub.schema.tables import keys
from crdtsync.hub.schema.tables.choice import is_copied_as_it_is
from crdtsync.hub.schema.tables.closest import without_triggers
from crdtsync.hub.schema.tables.copier import Copied, by_id
from crdtsync.hub.schema.tables.creation import note_creation, parents_of
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.likeness import Likeness, new_tables
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.schema.tables.recopying.progress import Recopy
from crdtsync.hub.schema.tables.sequences import interleave_new_tables, set_new_sequences
from crdtsync.hub.store import state

HIDING_KINDS = ("row security", "forced row security", "policy")
SETTING_KINDS = ("storage options", "options of column", "clustering", "replica identity", "ownership of the sequence")
CARRIED_KINDS = {"index", "statistics", "comment", *RULE_KINDS, *HIDING_KINDS, *SETTING_KINDS} - {"foreign key"}
NAMED_BY_HUB = re.compile(r".*_[0-9a-f]{8}")  # as the rules of a table that is no exact copy are


def _dependants(ids: set[ObjectId], objects: list[SchemaObject]) -> list[SchemaObject]:
    """Return the objects that need one of `ids`, or an earlier one of those objects, as a comment needs its index."""
    needed, found = set(ids), []
    for each in (each for each in objects if not needed.isdisjoint(each.needs)):
        needed.add(each.id)
        found.append(each)
    return found


class NewTable:
    """It serves one look."""

    def __init__(self, look: Look, recopy: Recopy, likeness: Likeness, copied: Copied) -> None:
        self._look, self._recopy, self._likeness, self._flow = look, recopy, likeness, likeness.flow
        self._whole, self._copied = ObjectId.of_table(likeness.model.name), copied

    @cached_property
    def model(self) -> dict[ObjectId, SchemaObject]:
        """The objects of the model's schema, if the old table is an exact copy."""
        catalogue = self._look.models.of(self._flow)
        catalogue.forget()
        return {each.id: each for each in in_order(catalogue.schema_objects())} if self._recopy.is_exact else {}

    @cached_property
    def _present(self) -> dict[ObjectId, SchemaObject]:
        self._look.catalogue.forget()
        return by_id(self._look.catalogue.schema_objects(), self._copied.digests)

    def create(self, switch: Switch) -> None:
        look, recopy, flow, is_exact = self._look, self._recopy, self._flow, self._can_be_exact()
        if recopy.new_table:  # that of an earlier successor
            look.copies.alterations.drop_table(recopy.new_table)
        names = self._likeness.names()
        recopy.names = {own: names[name] for name, own in recopy.columns.items() if name in names}
        recopy.new_table, recopy.statement = flow.resource, self.model[self._whole].statements[0] if is_exact else ""
        recopy.of_partitions = msgspec.to_builtins(self._added_to_partitions(switch))
        recopy.save(look.store)
        note_creation(look, [self._likeness], is_exact=is_exact)
        known = Known.load(look.store, flow)
        if look.copies.alterations.completes_keys and not is_exact:
            msgspec.structs.replace(known, awaited_keys=sorted(known.foreign_keys)).save(look.store, flow)
        else:
            keys.note_all_dropped(look.store, flow)
        if is_exact:
            self._create_exactly(switch)
        else:
            fitted = without_triggers([look.models.fitted(self._likeness)], look.models.of(flow))
            (table,) = new_tables(fitted, look.followed, look.tables | parents_of(look, fitted))
            switch.create_closest(table)
        look.note_altered([flow])
        self.set_sequences()

    def _added_to_partitions(self, switch: Switch) -> list[SchemaObject]:
        """Return a person's objects on the partitions that the model still has, also from before an earlier attempt."""
        earlier = (msgspec.convert(row, switch.object_class) for row in self._recopy.of_partitions)
        found = {each.id: each for each in (*earlier, *self.added_objects())}
        partitions = {id for id in self.model if id.kind == "partition"}
        return _dependants(partitions, list(found.values()))

    def set_sequences(self) -> None:
        look = self._look
        set_new_sequences(look.config, look.store, self._flow.system, look.catalogue)
        interleave_new_tables(look.config, look.store, self._flow.system, [self._flow])

    def _can_be_exact(self) -> bool:
        final = replace(self._likeness, flow=msgspec.structs.replace(self._flow, resource=self._flow.first_resource))
        inside = (each for each in self.model.values() if each.part_of == self._whole)  # SQLite's foreign keys too
        is_possible = self._whole in self.model and all(map(self._has_other_tables, inside))
        return is_possible and is_copied_as_it_is(self._look.config, final)

    def _has_other_tables(self, wanted: SchemaObject) -> bool:
        return all(id in self._present for id in wanted.needs if id.kind == "table" and id != self._whole)

    def _own_objects(self) -> list[SchemaObject]:
        """Return the table and what is added to it.  The copier sees to the rules that depend on other rows."""
        own = (each for each in self.model.values() if each.id.table == self._whole.table and not each.part_of)
        early = (each for each in own if each.id.kind != "foreign key" and not each.spares_old_rows)
        return list(filter(self._has_other_tables, early))

    def _create_exactly(self, switch: Switch) -> None:
        needed = {self._whole}
        for each in reversed(self.model.values()):
            if each.id in needed:
                needed.update(id for id in each.needs if not id.table and id not in self._present)
        created = [each for each in self.model.values() if each.id in needed or each.id.table == self._whole.table]
        digests: dict[ObjectId, str | None] = {each.id: state.digest(each.definition) for each in created}
        self._copied.note(digests)
        for each in (each for each in created if not each.id.table):  # such as a sequence or a type
            self._look.catalogue.create_object(each)
        switch.create_beside(self._recopy.table, self._flow.resource, self._own_objects())

    def later_objects(self) -> list[SchemaObject]:
        """Return those of the model that the new table still lacks, with the triggers first."""
        own = self._own_objects()[1:] if self._recopy.statement else []
        lacking = (each for each in own if each.id._replace(table=self._flow.resource) not in self._present)
        return sorted(lacking, key=lambda each: each.id.kind != "trigger")

    def added_objects(self) -> list[SchemaObject]:
        """Return the indexes, rules, policies, settings and comments that a person has given the old table."""
        found = (each for each in self._present.values() if each.id.table == self._recopy.table)
        return [
            each
            for each in found
            if each.id.kind in CARRIED_KINDS and each.id not in self._copied.digests
            if self._recopy.is_exact or not (NAMED_BY_HUB.fullmatch(each.id.name) or is_unique_key(each))
        ]
