"""What a hub adds to its file when a migration adds to a source: entities, and keys of entities.

A running hub never rewrites the file.  The additions are in its state, and are merged into the file's document before
that is read, so they pass the same checks.  Where both have a key, the file's counts.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crdtsync.hub.config.flow_groups import EVERY_ENTITY, for_each_system
from crdtsync.hub.spec import Addition, Group

Document = dict[str, Any]  # of a TOML file, or one of its tables
# The keys that a successor does not inherit.
OF_THE_TABLE = ("resource", "key", "ids", "match", "ask_above", "foreign_keys", "key_clash")


def wildcard_flows(document: Document) -> list[Document]:
    """The flows with `entity = "*"` of a valid file, each with one system."""
    tables = [table for table in document.get("flows", ()) if table["entity"] == EVERY_ENTITY]
    return [each for table in tables for each in for_each_system(table)]


def merge(document: Document, additions: Sequence[Addition]) -> None:
    """Change the document of a valid file."""
    entities, successors = document.setdefault("entities", {}), successors_of(additions)
    rekeyed = _with_new_keys(entities, additions, successors)
    for name in [name for name in entities if name in successors]:
        _end(document, name, successors[name])
    for entity in entities.values() if successors else ():
        entity.update(_with_successors(entity, successors, rekeyed))
    wildcards = wildcard_flows(document)
    used = [each for each in additions if (each.is_entity or each.entity in entities) and each.entity not in successors]
    names = {*entities, *(each.entity for each in used)}
    for addition in used:
        keys = addition.keys | _with_successors(addition.keys, successors, rekeyed)
        entities[addition.entity] = _completed(entities.get(addition.entity, {}), keys, names)
        for wildcard in wildcards:
            system = wildcard["system"]
            if system in addition.without:
                _leave_out(document["flows"], wildcard, addition.entity)
            elif system in addition.flows and not _has_flow(document["flows"], wildcard, addition.entity):
                document["flows"].append(own_flow(wildcard, addition.entity, addition.flows[system]))


def successors_of(additions: Sequence[Addition]) -> dict[str, str]:
    """Return the entities that have ended, each with the one that has its table now, or with an empty name."""
    found = {each.entity: "" for each in additions if each.ending}
    for each in additions:
        found |= dict.fromkeys(each.replaces, each.entity if each.is_entity and not each.ending else "")
    return found


def _with_new_keys(entities: Document, additions: Sequence[Addition], successors: dict[str, str]) -> list[str]:
    """Return the entities whose successors have another key, which the references to them do not hold.

    That includes an entity that has left the file, since its key is unknown.
    """
    keys = dict.fromkeys(entities, "id") | {each.entity: each.keys["key"] for each in additions if "key" in each.keys}
    keys |= {name: entity["key"] for name, entity in entities.items() if "key" in entity}
    return [name for name, successor in successors.items() if successor and keys.get(name) != keys.get(successor, "id")]


def _end(document: Document, name: str, successor: str) -> None:
    """Take an entity out of the file.  A successor gets its policies and its flows."""
    written = document["entities"].pop(name)
    if successor:
        policies = {key: value for key, value in written.items() if key not in OF_THE_TABLE}
        fields = {field: _without_type(spec) for field, spec in written.get("fields", {}).items()}
        policies["fields"] = {field: spec for field, spec in fields.items() if spec}
        own = document["entities"].get(successor, {})
        document["entities"][successor] = policies | own | {"fields": policies["fields"] | own.get("fields", {})}
    for flow in document.get("flows", ()):
        if name in flow.get("except", ()):
            flow["except"] = _replaced(flow["except"], name, successor)
        if name in (names := flow["entity"] if isinstance(flow["entity"], list) else [flow["entity"]]):
            flow["entity"] = _replaced(names, name, successor)
            for key in ("key", "name") if names == [name] else ():
                flow.pop(key, None)
    document["flows"] = [flow for flow in document.get("flows", ()) if flow["entity"]]


def _without_type(spec: str | Document) -> str | Document:
    return spec if isinstance(spec, str) else {key: value for key, value in spec.items() if key != "type"}


def _replaced(names: list[str], old: str, new: str) -> list[str]:
    return list(dict.fromkeys(filter(None, (new if name == old else name for name in names))))


def _with_successors(entity: Document, successors: dict[str, str], rekeyed: list[str]) -> Document:
    """Return an entity's `foreign_keys`, in which one to an entity without a successor is no reference."""

    def parent(name: str | bool) -> str | bool:
        return successors.get(name, name) or False if isinstance(name, str) else name

    def reference(old: str | bool | Document) -> str | bool | Document:
        if not isinstance(old, dict):
            return parent(old)
        if "entity" in old:
            return parent(old["entity"]) and old | {"entity": parent(old["entity"])}
        return old | {"entities": {kind: parent(name) for kind, name in old.get("entities", {}).items()}}

    references = entity.get("foreign_keys") if successors else None
    if not references:
        return {}
    return {"foreign_keys": {field: reference(each) for field, each in references.items() if each not in rekeyed}}


def _completed(written: Document, added: Document, entities: set[str]) -> Document:
    keys = {key: value for key, value in added.items() if key != "match" or written.get("ids", "local") == "local"}
    references = {
        name: found for name, key in added.get("foreign_keys", {}).items() if (found := _within(key, entities))
    }
    fields = {
        name: {"merge": spec} if isinstance(spec, str) else spec for name, spec in written.get("fields", {}).items()
    }
    fields |= {name: spec | fields.get(name, {}) for name, spec in added.get("fields", {}).items()}
    return keys | written | {"foreign_keys": references | written.get("foreign_keys", {}), "fields": fields}


def _within(reference: str | bool | Document, entities: set[str]) -> str | Document:
    """An entry of `foreign_keys` without the entities that have gone since.  Empty if nothing is left."""
    if not isinstance(reference, dict):
        return str(reference) if reference in entities else ""
    if "entity" in reference:
        return reference if reference["entity"] in entities else ""
    by_type = {name: entity in entities and entity for name, entity in reference.get("entities", {}).items()}
    return reference | {"entities": by_type}


def _leave_out(flows: list[Document], wildcard: Document, entity: str) -> None:
    for flow in flows:
        if (flow["system"], flow["entity"]) == (wildcard["system"], EVERY_ENTITY):
            flow["except"] = [*flow.get("except", ()), entity]


def _has_flow(flows: list[Document], wildcard: Document, entity: str) -> bool:
    """Whether the file says how the entity gets into the system, or that it does not."""
    of_system = (each for flow in flows for each in for_each_system(flow) if each["system"] == wildcard["system"])
    named = (flow["entity"] if isinstance(flow["entity"], list) else [flow["entity"]] for flow in of_system)
    return entity in wildcard.get("except", ()) or any(entity in names for names in named)


def own_flow(wildcard: Document, entity: str | list[str], own: Document) -> Document:
    """Return a flow for some entities that has the keys of the one with "*", except for its `own`."""
    left_out = {*Group.__struct_encode_fields__, *(["all_columns"] if "map" in own else [])}
    return {key: value for key, value in wildcard.items() if key not in left_out} | {"entity": entity} | own
