"""Takes out of an exact copy the views, functions, types and the like that its model has dropped.

They hold no rows, and nothing cascades, so PostgreSQL refuses to drop what another object still needs.  Such a
leftover does no harm, and is only a note.  Without `follow_drops`, all but the `ALWAYS_FOLLOWED` are left to a person.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from crdtsync.hub.kit.alterations import Alterations, is_rule
from crdtsync.hub.kit.catalogue import ENUM_VALUE, NOT_NULL, ObjectId, SchemaObject, SchemaRefused, in_order
from crdtsync.hub.schema.tables.choice import Scope
from crdtsync.hub.schema.tables.retries import Retries
from crdtsync.support.clock import Clock

ALWAYS_FOLLOWED = ("policy", ENUM_VALUE)  # the first can show rows, and no statement lets a person drop the second
LEFT_TO_OTHERS = ("table", "partition", "column", NOT_NULL, "primary key", "index")  # kinds of a table's objects

Objects = Mapping[ObjectId, SchemaObject]


class DroppedObjects:
    def __init__(self, clock: Clock) -> None:
        self.retries = Retries[ObjectId](clock)
        self.handled: set[ObjectId] = set()  # the leftovers that need no warning, as of the last call of `follow`

    def follow(
        self, alterations: Alterations, model: Objects, present: Objects, copied: Collection[ObjectId], scope: Scope
    ) -> list[ObjectId]:
        """Drop what can go now, and return it.  `copied` are the objects that the hub has made."""
        gone = {id: present[id] for id in copied if id in present and id not in model}
        due = {id: each for id, each in gone.items() if _is_followed(each, gone, scope)}
        staying = (each for id, each in gone.items() if id not in due and id.table)
        awaited = {need for each in staying for need in each.needs}  # these follow once that table or column has gone
        awaited |= _restrictions_to_keep(due, model, present)
        dropped: list[ObjectId] = []
        for each in reversed(in_order(list(due.values()))):
            if each.id not in awaited and not self.retries.must_wait(each.id):
                try:
                    _drop(alterations, each, model)
                    dropped.append(each.id)
                except SchemaRefused as error:
                    self.retries.note(each.id, error)
        self.retries.keep_only(lambda id: id in due and id not in awaited and id not in dropped)
        self.handled = {id for id in due if id.kind != "policy"}
        return dropped

    def notes(self, system: str, model: str) -> Iterator[str]:
        for id, refusal in self.retries.refusals.items():
            if id in self.handled and refusal.deserves_warning:
                yield f"{system} keeps the {id}, which {model} has dropped: {refusal.error}."


def _is_followed(each: SchemaObject, gone: Objects, scope: Scope) -> bool:
    """What belongs to a dropped type, column or partition goes with that.  A policy has to go first."""
    id = each.id
    if each.part_of in gone or (id.table and (id.table not in scope.exact or id.kind in LEFT_TO_OTHERS)):
        return False
    if id.kind in ALWAYS_FOLLOWED:
        return True
    is_attached = bool(id.table) and any(need.table and need in gone for need in each.needs)
    return scope.follows_drops and not (is_attached or is_rule(each))


def _restrictions_to_keep(due: Objects, model: Objects, present: Objects) -> set[ObjectId]:
    """A restrictive policy stays while its table lacks a new one, which may be the one that replaces it."""
    lacking = {id.table for id in model if id.kind == "policy" and id not in present}
    return {id for id, each in due.items() if id.table in lacking and " AS RESTRICTIVE " in each.definition}


def _drop(alterations: Alterations, each: SchemaObject, model: Objects) -> None:
    if each.id.kind == ENUM_VALUE and each.part_of is not None and each.part_of in model:
        alterations.replace_enum(model[each.part_of])
    else:
        alterations.drop_object(each)
