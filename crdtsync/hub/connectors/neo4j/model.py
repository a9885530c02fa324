"""The graph that a system's flows stand for: a kind of node for each flow, and a relationship for each reference."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from crdtsync.hub import Flow, Problem

KEY = "_key"  # the property by which the hub finds a node: its record's key
REFERS = "_ref_"  # + a reference: the key that it names, by which a parent that comes later finds its children
MANY = ""  # in place of that key if the reference is a list, which no index could search
NAME_ADVICE = "must be printable text without a backslash"  # Cypher reads \u0060 as a backtick, even within a name


class Reference(NamedTuple):
    field: str
    column: str  # its name in a write
    parent: str  # a label
    type: str  # of its relationships

    @property
    def key_property(self) -> str:
        return REFERS + self.field

    @property
    def list_property(self) -> str:
        return f"{REFERS}{self.field}[]"


class Kind(NamedTuple):
    """The nodes of one flow."""

    label: str
    references: tuple[Reference, ...]
    # If set, the references make no relationships of their own.  One of this type joins the two nodes that they name.
    joins: str = ""


class Graph:
    def __init__(self, flows: Sequence[Flow]) -> None:
        self.kinds = {flow.name: _kind(flow, flows) for flow in flows if not flow.dry_run}  # by flow

    def children(self, parent: Kind) -> Iterator[tuple[Kind, Reference]]:
        """The references that name nodes of a kind."""
        for kind in self.kinds.values():
            yield from ((kind, reference) for reference in kind.references if reference.parent == parent.label)


def _name(flow: Flow) -> str:
    return flow.resource or flow.entity


def _column(path: str) -> str | None:
    """The name in a `map` or a `key`; None if that is a longer path."""
    if re.fullmatch(r'"([^"\\]|\\.)*"', path := path.strip()):
        return str(json.loads(path))
    return path if re.fullmatch(r"\w+", path) else None


def _referred_entities(flow: Flow) -> dict[str, str]:
    """By field or key column."""
    return {name: field.references for name, field in flow.fields.items() if field.references} | flow.foreign_keys


def _written_as(flow: Flow, field: str) -> str | None:
    """None unless the flow writes it."""
    if field in flow.read_only or (field in flow.fields and flow.fields[field].pii and not flow.pii):
        return None
    if field in flow.map:
        return _column(flow.map[field])
    keys = {path: _column(path) for path in flow.key_paths}
    return keys.get(field) or (field if not flow.map or field in keys.values() else None)


def _references(flow: Flow, flows: Sequence[Flow]) -> dict[str, Reference]:
    """By field, those that the flow writes and whose entity has nodes."""
    labels = {each.entity: _name(each) for each in reversed(flows) if not (each.options.between or each.dry_run)}
    found = {}
    for field, entity in _referred_entities(flow).items():
        words = re.sub(r"(?<=[a-z0-9])(?=[A-Z])|\W+", "_", field).upper()
        type = flow.options.relationships.get(field, words.removesuffix("_ID") or words)
        if type and entity in labels and (column := _written_as(flow, field)):
            found[field] = Reference(field, column, labels[entity], type)
    return found


def _kind(flow: Flow, flows: Sequence[Flow]) -> Kind:
    references = _references(flow, flows)
    if flow.options.between:
        return Kind(f"_{_name(flow)}", tuple(references[field] for field in flow.options.between), _name(flow))
    return Kind(_name(flow), tuple(references.values()))


def problems(flows: Sequence[Flow]) -> Iterator[Problem]:
    for flow in flows:
        yield from (Problem(message, flow, key) for key, message in _mistakes(flow, flows))
        for field, entity in _referred_entities(flow).items():
            if all(other.entity != entity for other in flows) and field not in flow.options.relationships:
                message = f"`{field}` stays a property, since no flow writes {entity} to this system."
                yield Problem(message, flow, "entity", warning=True)


def _mistakes(flow: Flow, flows: Sequence[Flow]) -> Iterator[tuple[str, str]]:
    references, options = _references(flow, flows), flow.options
    if flow.inbound:
        yield "direction", 'Neo4j can only be written to. Use direction = "out".'
    if not flow.creates:
        yield "creates", "The flow always creates nodes. Remove `creates`."
    if next(other for other in flows if _name(other) == _name(flow)) is not flow:
        yield "resource", f"Another flow writes {_name(flow)} too. Give each its own `resource`."
    written = {"key": flow.key_paths, "map": [path for name, path in flow.map.items() if name not in flow.read_only]}
    for key, paths in written.items():
        if nested := [path for path in paths if _column(path) is None]:
            yield key, f"A property cannot be nested, as {nested[0]!r} is. Use a single name."
    if not is_name(_name(flow)):
        yield "resource", f"A label {NAME_ADVICE}."
    if not all(is_name(name) for each in references.values() for name in (each.field, each.type)):
        yield "relationships", f"The name of a reference, and the type of its relationship, {NAME_ADVICE}."
    named = {
        "between": options.between,
        "relationships": [name for name, type in options.relationships.items() if type],
    }
    for key, fields in named.items():
        if unknown := [field for field in fields if field not in references]:
            yield (
                key,
                f"`{key}` names {unknown[0]!r}. That has to be in the entity's `foreign_keys` or have `references`, be "
                "written by this flow, and refer to an entity that has nodes in this system.",
            )
    if options.between and (len(options.between) != 2 or options.between[0] == options.between[1]):
        yield "between", "`between` takes two references: where the relationship starts, and where it ends."


def is_name(text: str) -> bool:
    return text.isprintable() and "\\" not in text
