"""The mistakes in a hub file's order cycle."""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.hub.commerce import shops
from crdtsync.hub.commerce.orders import readers as documents
from crdtsync.hub.commerce.shops import ACTIONS, ORDER_ID
from crdtsync.hub.config.ids import column_of, field_names, holds_rows, is_local, match_fields
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Entity, Findings, Flow, HubConfig

Mistakes = Iterator[tuple[str, str]]  # (key of the flow, message)


def problems(config: HubConfig) -> Findings:
    """(keys, message) for every mistake, once.  The flows have no other."""
    found: dict[tuple[str, str], tuple[str | int, ...]] = {}
    for index, flow in enumerate(config.flows):
        for key, message in _flow(config, flow):
            found.setdefault((config.where("flows", index, key), message), ("flows", index, key))
    yield from ((keys, message) for (_, message), keys in found.items())


def _flow(config: HubConfig, flow: Flow) -> Mistakes:
    if wrong := list(documents.mistakes(config, flow)):
        yield from wrong
    elif flow.lines and not (shops.is_action(config, flow) and flow.resource == "shipments"):
        yield "lines", '`lines` belongs to a flow that writes resource = "shipments" to a shop.'
    elif shops.is_action(config, flow):
        yield from _action(config, flow)
        yield from _lines(config, flow) if flow.lines else _forgotten_lines(config, flow)
    elif shops.is_shop(config, flow.system) and flow.resource in shops.NUMBERED and not flow.movements:
        yield from _numbered(config, flow)


def _numbered(config: HubConfig, flow: Flow) -> Mistakes:
    """Yield the mistakes in a flow of a shop's orders, their parts, or its customers."""
    entity, is_customer = config.entities[flow.entity], shops.is_about_customers(flow)
    has_orders = any(each.inbound and each.resource == "orders" for each in config.flows_of(flow.system))
    if is_customer and has_orders and flow.restriction is not None and flow.restriction.purposes:
        reason = f"Deleting a customer in {flow.system} can change the orders that the hub reads there."
        yield "purpose", f"{reason} Remove `purpose` from this flow."
    rivals = {each.system for each in config.flows_about(flow.entity) if each.each}
    if flow.each and entity.ids != "local" and (is_customer or len(rivals) > 1):
        yield "entity", f'Shops number their records themselves. Add ids = "local" to [entities.{entity.name}].'
    elif entity.ids == "local" and is_customer:
        yield from _customers(config, flow)
    elif entity.ids == "local" and entity.match:
        yield "entity", f"In a shop, `match` pairs only customers. Remove it from [entities.{entity.name}]."
    for name, path in flow.map.items() if entity.ids == "local" else ():
        if path in (f"{shops.BUYER}.id", "parent.order.id") and name not in entity.foreign_keys:
            yield "entity", f"{name!r} gets an id of the shop. Name its entity in `foreign_keys` of {entity.name}."
    for name, parent in entity.foreign_keys.items():
        if name not in flow.map or not is_local(config, parent):
            continue
        flows = shops.numbering_flows(config, flow.system, parent)
        if flow.map[name] == f"{shops.BUYER}.id" and not any(other.each for other in flows):
            advice = f'Add a flow that reads {parent} from {flow.system} with each = "{shops.BUYER}".'
            yield "entity", f"{name!r} can refer to a guest, whom only the order knows. {advice}"
        elif not flows:
            advice = f"Add a flow for it, or leave {name!r} out of this flow's `map`."
            yield "entity", f"{name!r} holds a local id of {parent}, for which {flow.system} has no flow. {advice}"


def _customers(config: HubConfig, flow: Flow) -> Mistakes:
    entity = config.entities[flow.entity]
    if not entity.match:
        advice = f'Add match = "email" to [entities.{entity.name}].'
        yield "entity", f"Guests have no id, and one person can buy in several shops. {advice}"
    elif missing := [name for name in match_fields(entity) if flow.map and name not in flow.map]:
        yield "map", f"Customers are recognised by {missing[0]!r}. Add it to this flow's `map`."
    if flow.key_paths != ["id"]:
        yield "key", f'{entity.name} has ids = "local", so `key` must be the shop\'s "id".'
    systems = {other.system for other in config.flows_about(flow.entity) if _pairs(config, other)}
    if len({frozenset(config.systems[name].nodes) for name in systems}) > 1:
        yield "system", f"One node has to pair all customers. Give {', '.join(sorted(systems))} the same `nodes`."


def _pairs(config: HubConfig, flow: Flow) -> bool:
    return holds_rows(config, flow) or shops.has_shop_ids(config, flow)


def _action(config: HubConfig, flow: Flow) -> Mistakes:
    entity, names = config.entities[flow.entity], ACTIONS[flow.resource]
    for path in flow.map.values():
        if path not in names and path != "lines":
            yield "map", f"A shop's {flow.resource} have no {path!r}. They have {', '.join(names)}."
    for source in shops.sources_of(config, flow):
        if not source.backfill and holds_rows(config, source):
            reason = "the first edit of an old row would pass for a new one"
            yield "entity", f"Remove backfill = false from {source.name}, since {reason}."
    if flow.restriction is not None:
        topic = "consent" if flow.restriction.purposes else "regions"
        yield (
            "entity",
            f"A shop's {flow.resource} cannot be taken back. Set {topic} = false in [entities.{entity.name}].",
        )
    if flow.deliver != "state":
        yield "deliver", f"Each of a shop's {flow.resource} is sent once. Remove `deliver`."
    if shops.numbering_flows(config, flow.system, flow.entity):
        if not flow.where:
            example = "where = \"status == 'cancelled'\""
            yield "entity", f"Every {entity.name} would be one of the {flow.resource}. Add a condition: {example}."
    else:
        yield from _order_reference(config, flow)
    known = _fields_for_conditions(config, entity)
    if known is not None and flow.where and not expressions.FUNCTION.fullmatch(flow.where):
        for name in sorted(expressions.roots(flow.where) - known - {"null"}):
            yield (
                "where",
                f"{entity.name} has no field `{name}`. List it, or write text in quotes, as in '{name}'.",
            )
    if not (flow.pii or flow.map):
        for name in (name for name in names if name in entity.fields and entity.fields[name].pii):
            yield "entity", f"{name!r} is personal data. Allow it with pii = true."


def _fields_for_conditions(config: HubConfig, entity: Entity) -> set[str] | None:
    """A text without its quotes would be read as a missing field, so a column counts only if the entity lists it."""
    flows = config.flows_about(entity.name)
    if entity.fields and any(flow.expects_listed for flow in flows):
        return {*entity.fields, *(name for flow in flows for name in (*map(column_of, flow.key_paths), *flow.map))}
    return field_names(config, entity)


def _order_reference(config: HubConfig, flow: Flow) -> Mistakes:
    """A database's own number of an order would name somebody else's order in the shop."""
    entity = config.entities[flow.entity]
    name = next((name for name, path in flow.map.items() if path == ORDER_ID), "" if flow.map else ORDER_ID)
    parent = entity.foreign_keys.get(name, "")
    orders = [each.entity for each in config.flows if each.resource == "orders" and not each.each]
    local = [each for each in orders if shops.numbering_flows(config, flow.system, each)]
    if not (name or flow.transform):
        yield "map", f'The shop has to know the order. Add its field, as in {ORDER_ID} = "{ORDER_ID}".'
    elif is_local(config, parent) and parent not in local:
        yield "entity", f"{name!r} holds a local id of {parent}. Add a flow that reads it from {flow.system}'s orders."
    elif name and local and parent not in local:
        advice = f'Add foreign_keys = {{ {name} = "{local[0]}" }} to [entities.{entity.name}].'
        yield "entity", f"{name!r} would reach the shop as it is, and name another order. {advice}"
    elif local and entity.ids != "local" and any(_has_plain_key(config, f) for f in shops.sources_of(config, flow)):
        advice = f'Add ids = "local" to [entities.{entity.name}].'
        yield "entity", f"A database can give the id of a lost or deleted {entity.name} to a new one. {advice}"


def _has_plain_key(config: HubConfig, flow: Flow) -> bool:
    return holds_rows(config, flow) and [column_of(path) for path in flow.key_paths] == ["id"]


def _order_lines(config: HubConfig, shop: str) -> list[str]:
    """The entities that hold the lines of a shop's orders."""
    return [flow.entity for flow in config.flows_of(shop) if flow.each == "order.lines"]


def _forgotten_lines(config: HubConfig, flow: Flow) -> Mistakes:
    if flow.resource != "shipments" or flow.transform or "lines" in flow.map.values():
        return
    if shops.numbering_flows(config, flow.system, flow.entity):  # the order itself is the shipment
        return
    for entity in config.entities.values():
        parents = set(entity.foreign_keys.values())
        if flow.entity in parents and not parents.isdisjoint(_order_lines(config, flow.system)):
            yield "entity", f'Each {flow.entity} would ship its whole order. Add lines = "{entity.name}".'


def _lines(config: HubConfig, flow: Flow) -> Mistakes:
    if flow.lines not in config.entities:
        yield "lines", f"`lines` must name an entity of this file: {', '.join(config.entities)}."
        return
    lines = config.entities[flow.lines]
    names = field_names(config, lines)
    if not shops.line_reference(config, flow):
        yield "lines", f"One entry in `foreign_keys` of {lines.name} must name {flow.entity}."
    if names is not None and not ("quantity" in names and names & {"line_id", "sku"}):
        yield (
            "lines",
            f"{lines.name} needs the fields `quantity`, and `line_id` or `sku`. Name its columns so in `map`.",
        )
    elements = _order_lines(config, flow.system)
    if elements and "line_id" not in lines.foreign_keys and (names is None or "line_id" in names):
        advice = f'Add line_id = "{elements[0]}" to `foreign_keys` of {lines.name}, or list its fields without it.'
        yield "lines", f"A `line_id` would reach the shop as it is, and name another line. {advice}"
    sources = shops.sources_of(config, flow)
    if (
        len({frozenset(each.system for each in sources if each.entity == name) for name in (flow.entity, lines.name)})
        > 1
    ):
        yield "lines", f"Read {flow.entity} and {lines.name} from the same systems, so that they arrive together."
