"""In which ways the tables that are no exact copies differ from their models."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from crdtsync.hub.kit.catalogue import Catalogue, ObjectId, SchemaObject
from crdtsync.hub.rules.descriptions.description import Description
from crdtsync.hub.schema.tables.choice import Scope
from crdtsync.hub.schema.tables.closest import detailed, without_triggers
from crdtsync.hub.schema.tables.likeness import Likeness

Row = dict[str, Any]

PROGRAMS = (
    *("view", "materialized view", "virtual table", "function", "procedure", "aggregate", "operator"),
    *("trigger", "rule", "policy", "row security"),
)


def differences(catalogue: Catalogue, model: Description, scope: Scope, new_tables: set[str]) -> Iterator[Row]:
    """`model` has the models.  `new_tables` are the resources that a start would create."""
    whole = {name: each for name, each in scope.likenesses.items() if each.flow.schema == "whole"}
    ours = {name: each for name, each in whole.items() if name not in scope.foreign}
    if not ours:
        return
    objects = model.schema_objects()
    divided = {each.id.table for each in objects if each.id.kind in ("partition", "partitioning")}
    closest = [each for name, each in ours.items() if name not in scope.exact]
    for likeness, lenient in zip(closest, without_triggers(closest, model), strict=True):
        found = list(_of_table(catalogue, model, likeness, is_new=likeness.flow.resource in new_tables))
        filled = (column for column in likeness.model.columns if column not in lenient.model.columns)
        found += [f"{column.name} may be null, since no trigger fills it there" for column in filled]
        found += ["there are no partitions"] if likeness.model.name in divided else []
        yield from ({"table": likeness.flow.resource, "action": "differ", "reason": text} for text in found)
    by_id = {each.id: each for each in objects}
    namespaces = {"", *(table.namespace for name in ours if (table := by_id.get(ObjectId.of_table(name))))}
    for each in objects:
        is_meant = each.id.table in ours if each.id.table else not scope.exact and each.namespace in namespaces
        if each.id.kind == "event":
            yield _omitted(each, "it would do its work twice")
        elif is_meant and each.id.kind in PROGRAMS and each.id.table not in scope.exact:
            yield _omitted(each, "only an exact copy can have it")


def _of_table(catalogue: Catalogue, model: Description, likeness: Likeness, *, is_new: bool) -> Iterator[str]:
    declared = likeness.model
    fitted = model.fitted(declared) if is_new else declared
    for column in fitted.columns:
        if (before := declared.column(column.name)) and before.kind != column.kind and before.kind != "other":
            yield f"{column.name} is {column.kind}, since not all of its values are {before.kind}"
    yield from (f"{column.name} is copied, and not computed" for column in declared.columns if column.computed)
    for key in declared.foreign_keys:
        if key.obstacle or key not in fitted.foreign_keys or not key.is_enforced:
            reason = key.obstacle or "not all rows have to keep to it"
            yield f"the foreign key on {', '.join(key.columns)} is left out, since {reason}"
    whole = detailed(replace(likeness, model=fitted), model, is_fitted=is_new).table()
    keys = tuple(key for key in fitted.foreign_keys if key.is_enforced and not key.obstacle)
    yield from catalogue.closest(replace(whole, foreign_keys=keys)).differences


def _omitted(omitted: SchemaObject, reason: str) -> Row:
    id = omitted.id
    return {"table": id.table, "action": "omit", "kind": id.kind, "object": str(id), "reason": reason}
