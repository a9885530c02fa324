"""How a flow's key relates to the API's ids.

| the flow's `key`                       | the hub finds a record by | a new record has as its id |
|----------------------------------------|---------------------------|----------------------------|
| another field than `id_field`          | looking the key up        | what the API generates     |
| `id_field`, with `accepts_ids`         | reading the key as an id  | the key                    |
| `id_field`, which the API generates    | its pair; see `pairs`     | what the API generates     |
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors.directions import is_two_way
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow


def is_keyed_by_id(flow: Flow) -> bool:
    return bool(flow.options.is_rest and flow.key_paths == [flow.options.id_field])


def has_generated_key(flow: Flow) -> bool:
    return is_keyed_by_id(flow) and not flow.options.accepts_ids


def is_paired(flow: Flow) -> bool:
    """Whether the hub's keys differ from the ids.  A flow that only reads can use the ids as they are."""
    return has_generated_key(flow) and (flow.has_local_ids or flow.outbound)


def unique_fields(flow: Flow) -> list[str]:
    """Those whose values identify a record before it has an id.  There may be none."""
    return [flow.options.unique] * bool(flow.options.unique) if has_generated_key(flow) else flow.key_paths


def path_of(flow: Flow, field: str) -> str:
    """Where the API has a field of the entity.  Empty if the flow leaves it out."""
    return flow.map.get(field, "" if flow.map else f'"{field}"')


def match_paths(flow: Flow) -> dict[str, str]:
    """By field."""
    return {field: path_of(flow, field) for field in flow.match_fields}


def unique_path(flow: Flow) -> dict[str, str]:
    """Like `match_paths`, for the field that the API has as `unique`."""
    unique = flow.options.unique
    field = next((field for field, path in flow.map.items() if path == unique), unique)
    return {field: unique} if unique else {}


def references(flow: Flow, flows: Sequence[Flow]) -> Iterator[tuple[str, Flow]]:
    """(expression, the parent's flow) for each field that holds an id which has to be translated."""
    parents = {each.entity: each for each in flows if is_paired(each)}
    for field, entity in flow.foreign_keys.items():
        if entity in parents and (expression := path_of(flow, field)):
            yield expression, parents[entity]


def reference_paths(flow: Flow) -> dict[str, tuple[str, ...]]:
    """By expression, the plain path of each field that refers to another record."""
    expressions_used = filter(None, (path_of(flow, field) for field in flow.foreign_keys))
    return {text: path for text in expressions_used if (path := expressions.plain_path(text))}


def parent_of(flow: Flow, flows: Sequence[Flow]) -> Flow | None:
    """The flow of the resource under whose path this one's is.  None if `path` has no placeholder, or a wrong one."""
    wanted = (flow.options.parent_field,)
    entities = [
        entity
        for field, entity in flow.foreign_keys.items()
        if (text := path_of(flow, field)) and expressions.plain_path(text) == wanted
    ]
    parents = [each for each in flows if each.entity in entities and each.options.is_rest]
    return max(parents, key=lambda each: each.inbound, default=None)


def needs_unique_keys(flow: Flow, flows: Sequence[Flow]) -> bool:
    """Whether the API could give one key to two records, and the connector can tell which ones the flow takes."""
    readers = [each for each in flows if each.inbound and each.resource == flow.resource]
    is_plain = not any(each.transform or each.each or each.movements for each in readers)
    return is_plain and len(readers) == 1 and readers[0].entity == flow.entity and not is_keyed_by_id(flow)


def with_ancestors(flow: Flow, flows: Sequence[Flow]) -> list[Flow]:
    """The flow, after those to whose records it refers, directly or not."""
    seen, ordered = set[str](), list[Flow]()

    def visit(each: Flow) -> None:
        if each.name not in seen:
            seen.add(each.name)
            for _, parent in references(each, flows):
                visit(parent)
            ordered.append(each)

    visit(flow)
    return ordered


def problems(flow: Flow, flows: Sequence[Flow]) -> Iterator[Problem]:
    options = flow.options
    if flow.deliver == "changes":
        yield Problem(
            'A REST resource holds records, not changes. Remove `deliver` or format = "rest".', flow, "deliver"
        )
    if options.accepts_ids and not is_keyed_by_id(flow):
        yield Problem(f'With `accepts_ids`, the key is the id. Set key = "{options.id_field}".', flow, "key")
    if options.unique and not has_generated_key(flow):
        yield Problem("The hub looks records up by the flow's `key`. Remove `unique`.", flow, "unique")
    if has_generated_key(flow) and flow.outbound and is_two_way(flow, flows) and not flow.has_local_ids:
        message = (
            f"The API and other systems would give the same `{options.id_field}` to different records. Choose a `key` "
            f'that both have, such as an email address, or add ids = "local" to [entities.{flow.entity}]. If the API '
            "takes the ids that it is sent, set accepts_ids = true."
        )
        yield Problem(message, flow, "key")
    if options.unique and flow.map and options.unique not in flow.map.values():
        yield Problem("`unique` must be a field of the API that the flow's `map` writes.", flow, "unique")
    unmapped = [field for field, path in match_paths(flow).items() if not path]
    if unmapped and has_generated_key(flow) and options.shares_records:
        message = (
            f"`match` names {unmapped[0]!r}, which this flow lacks. Add it to `map`, or set shares_records = false."
        )
        yield Problem(message, flow, "map")
    if any(expressions.plain_path(expression) is None for expression, _ in references(flow, flows)):
        yield Problem("A field that holds a local id is translated only at a plain path. Name one.", flow, "map")
    if flow.outbound and any(each.inbound and each.link == flow.link and each.options != options for each in flows):
        yield Problem("The flows that read and write one resource need the same HTTP options.", flow, "resource")
    yield from _problems_with_parents(flow, flows)


def _problems_with_parents(flow: Flow, flows: Sequence[Flow]) -> Iterator[Problem]:
    for _, referred in references(flow, flows):
        if referred.options.parent_field:
            message = f"{referred.entity} is under its parent's path, so a field with its id alone cannot refer to it."
            yield Problem(f"{message} Leave that field out of `map`.", flow, "map")
    if not (name := flow.options.parent_field):
        return
    if (parent := parent_of(flow, flows)) is None:
        message = (
            f"`path` has {{{name}}}, which has to be the reference to its parent. Name the parent in `foreign_keys` of "
            f'[entities.{flow.entity}], map that field to "{name}", and give the parent a REST flow in {flow.system}.'
        )
        yield Problem(message, flow, "path")
    elif parent.options.parent_field:
        yield Problem(f"{parent.entity} is itself under a parent's path. Only one level is supported.", flow, "path")
    elif not is_keyed_by_id(parent):
        message = f"`path` needs the id of a {parent.entity}, so that has to be the `key` of its flow."
        yield Problem(f'{message} Set its `id_field` to what the path takes, or use ids = "local".', flow, "path")
