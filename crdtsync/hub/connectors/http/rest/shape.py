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


def is_read(flow: Flow, flows: Sequence[Flow]) -> bool:
    return any(each.inbound and (each.entity, each.link) == (flow.entity, flow.link) for each in flows)


def references(flow: Flow, flows: Sequence[Flow]) -> Iterator[tuple[str, Flow]]:
    """(expression, the parent's flow) for each field that holds an id which has to be translated."""
    parents = {each.entity: each for each in flows if is_paired(each)}
    for field, entity in flow.foreign_keys.items():
        if entity in parents and (expression := path_of(flow, field)):
            yield expression, parents[entity]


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
    if has_generated_key(flow) and flow.outbound and is_read(flow, flows) and not flow.has_local_ids:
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
