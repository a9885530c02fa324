"""What a hub file's flows mean in a shop's order cycle, and the defaults that keep such a file short."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from crdtsync.hub.connectors import connector_class
from crdtsync.hub.spec import Entity, Flow, HubConfig

NUMBERED = ("orders", "customers")  # resources whose ids the shop generates
ORDER_ID = "order_id"
# Resources to which a write is an action that cannot be taken back, each with the names in its writes.
ACTIONS = {
    "shipments": (ORDER_ID, "carrier", "tracking_number", "tracking_url"),
    "cancellations": (ORDER_ID, "reason"),
    "order_notes": (ORDER_ID, "text", "to_customer"),
}
BUYER = "order.customer"
REFUND_LINES = ("order.refunds", "lines")

_ADDRESS = ("name", "company", "line1", "line2", "postcode", "city", "region", "country", "phone")
_ORDER = ("number", "created_at", "status", "payment", "currency", "total", "shipping", "tax", "note")
_SUMS = ("subtotal", "discount", "fee_total", "refunded")
_ORDER_MAP = {name: f"order.{name}" for name in _ORDER + _SUMS} | {"customer_id": f"{BUYER}.id"}
_ADDRESS_MAP = {
    f"{kind}_{name}": f"order.{kind}_address.{name}" for kind in ("shipping", "billing") for name in _ADDRESS
}


def _same(*names: str) -> dict[str, str]:
    return {name: name for name in names}


_OF_ORDER = {ORDER_ID: "parent.order.id"}
_MAPS: dict[tuple[str, ...], dict[str, str]] = {  # by list
    (): _ORDER_MAP | _ADDRESS_MAP,
    (BUYER,): _same("email", "first_name", "last_name", "phone"),
    ("order.lines",): _OF_ORDER | _same("sku", "title", "quantity", "price", "total", "tax", "subtotal", "discount"),
    ("order.discounts",): _OF_ORDER | _same("code", "title", "amount", "shipping"),
    ("order.fees",): _OF_ORDER | _same("title", "amount", "tax"),
    ("order.taxes",): _OF_ORDER | _same("title", "rate", "amount", "refunded"),
    ("order.refunds",): _OF_ORDER | _same("amount", "reason", "created_at", "tax", "shipping"),
    REFUND_LINES: {"refund_id": "parent.id"} | _same("line_id", "quantity", "restocked", "total", "tax"),
}
_IF_LISTED = (*_ADDRESS_MAP, "phone")  # the fields that an entity gets only if it lists them
# By list, those that need `all_amounts`.  In a file from before that key, a field of such a name is the ERP's own.
_FURTHER_AMOUNTS: dict[tuple[str, ...], tuple[str, ...]] = {
    (): _SUMS,
    ("order.lines",): ("subtotal", "discount"),
    ("order.refunds",): ("tax", "shipping"),
    REFUND_LINES: ("total", "tax"),
}


def with_defaults(config: HubConfig, table: Mapping[str, Any]) -> dict[str, Any]:
    """A `[[flows]]` table with what the order cycle fills in.  The connector adds more."""
    if not is_shop(config, table["system"]) or "movements" in table:
        return dict(table)
    entity = config.entities[table["entity"]]
    default_map = partial(_default_map, entity=entity, all_amounts=bool(table.get("all_amounts")))
    defaults: dict[str, Any] = {}
    if each := table.get("each"):
        paths = tuple(map(str, each)) if isinstance(each, list) else (str(each),)
        key = ["parent.id", "line_id"] if paths == REFUND_LINES else "id"
        defaults = {"resource": "orders", "key": key, "map": default_map(paths)}
    elif entity.ids == "local" and table.get("resource") == "orders":
        defaults = {"map": default_map(()), "deletes": False}  # a shop's tidying up must not empty the books
    elif entity.ids == "local" and table.get("resource") == "customers":
        defaults = {"map": default_map((BUYER,)), "deletes": False}
    return defaults | dict(table)


def _default_map(each: tuple[str, ...], entity: Entity, all_amounts: bool) -> dict[str, str]:
    """Those of the fields that the entity lists.  Without a list, the usual ones and those in its `foreign_keys`."""
    left_out = () if all_amounts else _FURTHER_AMOUNTS.get(each, ())
    paths = {name: path for name, path in _MAPS.get(each, {}).items() if name not in left_out}
    if entity.fields:
        return {name: path for name, path in paths.items() if name in entity.fields}
    usual = {name: path for name, path in paths.items() if name not in _IF_LISTED}
    return {name: path for name, path in usual.items() if not name.endswith("_id") or name in entity.foreign_keys}


def is_shop(config: HubConfig, system: str) -> bool:
    return connector_class(config.systems[system].type).is_shop


def is_action(config: HubConfig, flow: Flow) -> bool:
    return flow.resource in ACTIONS and flow.direction == "out" and is_shop(config, flow.system)


def has_shop_ids(config: HubConfig, flow: Flow) -> bool:
    """Whether the flow's key is an id that a shop generates, of an entity with local ids."""
    is_numbered = flow.resource in NUMBERED and not flow.movements and is_shop(config, flow.system)
    return is_numbered and config.entities[flow.entity].ids == "local"


def numbering_flows(config: HubConfig, system: str, entity: str) -> list[Flow]:
    """Those by which a shop has its own ids for an entity."""
    return [flow for flow in config.flows_of(system) if flow.entity == entity and has_shop_ids(config, flow)]


def is_about_customers(flow: Flow) -> bool:
    """Return whether a shop's flow is about customers, either its accounts or the buyers in its orders."""
    return flow.resource == "customers" or reads_buyers(flow)


def reads_buyers(flow: Flow) -> bool:
    """Whether it reads the customers in a shop's orders."""
    return flow.each in (BUYER, [BUYER])


def reads_actions(config: HubConfig, entity: str) -> bool:
    """Whether its records are shipments, cancellations or notes of their own, and not a state of an order."""
    actions = (each for each in config.flows_about(entity) if is_action(config, each))
    return any(not numbering_flows(config, action.system, action.entity) for action in actions)


def customer_entities(config: HubConfig) -> set[str]:
    """Those with local ids that hold a shop's customers."""
    return {flow.entity for flow in config.flows if has_shop_ids(config, flow) and is_about_customers(flow)}


def paired_entities(config: HubConfig) -> set[str]:
    """Those whose tables need pairs even if they are only read.

    A new row may be a shop's customer.  Or it is a shipment with the id of one that a restore has lost.
    """
    actions = [flow for flow in config.flows if is_action(config, flow)]
    return customer_entities(config) | {name for flow in actions for name in (flow.entity, flow.lines) if name}


def line_reference(config: HubConfig, flow: Flow) -> str:
    """The field, or column of the key, by which a shipment's lines refer to it.  Empty unless there is just one."""
    references = config.entities[flow.lines].foreign_keys if flow.lines in config.entities else {}
    names = [name for name, entity in references.items() if entity == flow.entity]
    return names[0] if len(names) == 1 else ""


def sources_of(config: HubConfig, flow: Flow) -> list[Flow]:
    """The flows that read what an action is made of, from systems other than shops."""
    readers = (other for other in config.flows if other.inbound and not (other.dry_run or other.movements))
    return [each for each in readers if each.entity in (flow.entity, flow.lines) and not is_shop(config, each.system)]
