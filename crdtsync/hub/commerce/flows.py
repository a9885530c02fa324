"""Chooses what each flow needs of this package: its traits, its mapper and its reader."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from crdtsync.hub.commerce import shops
from crdtsync.hub.commerce.catalogue import CatalogueMapper
from crdtsync.hub.commerce.customers.people import People
from crdtsync.hub.commerce.orders import readers as documents
from crdtsync.hub.commerce.orders.elements import ElementMapper
from crdtsync.hub.commerce.orders.shop_ids import ActionMapper, CustomerMapper, OrderMapper
from crdtsync.hub.commerce.orders.statuses import SHIPPED_AND_CANCELLED, status_fields
from crdtsync.hub.commerce.stock.counts import CountReader
from crdtsync.hub.commerce.stock.movements import MovementReader
from crdtsync.hub.config.ids import match_fields
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.connectors.shop_catalogue import is_catalogue
from crdtsync.hub.connectors.sql import level_columns
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.mapping.mapper import Mapper
from crdtsync.hub.rules.extension import Reader, Traits
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State


def mapper_for(config: HubConfig, flow: Flow, fields: Mapping[str, Fields], store: State | None) -> Mapper:
    """`fields` are by entity.  Customers need the `store`."""
    own, is_local = fields[flow.entity], shops.has_shop_ids(config, flow)
    if shops.is_action(config, flow):
        return _action_mapper(config, flow, own)
    if is_catalogue(flow) and shops.is_shop(config, flow.system):
        return CatalogueMapper(flow, own)
    if is_local and shops.is_about_customers(flow) and store is not None:
        return _customer_mapper(flow, own, store)
    references: dict[str, CustomerMapper | None] = {}
    for name, parent in flow.foreign_keys.items() if flow.resource == "orders" and not flow.movements else ():
        if flows := shops.numbering_flows(config, flow.system, parent):
            reader = max(flows, key=lambda other: bool(other.each))
            is_customer = shops.is_about_customers(reader)
            references[name] = _customer_mapper(reader, fields[parent], store) if is_customer and store else None
    if is_local or references:
        return OrderMapper(flow, own, is_local=is_local, references=references)
    return ElementMapper(flow, own) if documents.readers_of(config, flow) else Mapper(flow, own)


def _customer_mapper(flow: Flow, fields: Fields, store: State) -> CustomerMapper:
    return CustomerMapper(flow, fields, People(store, flow.entity, fields.cipher), match_fields(fields.entity))


def _action_mapper(config: HubConfig, flow: Flow, fields: Fields) -> ActionMapper:
    name = next((name for name, path in flow.map.items() if path == shops.ORDER_ID), shops.ORDER_ID)
    is_order = bool(shops.numbering_flows(config, flow.system, flow.entity))
    is_local = bool(shops.numbering_flows(config, flow.system, flow.foreign_keys.get(name, "")))
    return ActionMapper(flow, fields, shops.ACTIONS[flow.resource], is_order=is_order, is_local=is_local)


def _further_shape(config: HubConfig, flow: Flow) -> list[object]:
    """It is empty for a flow that release 0.2 could have."""
    if flow.each or flow.lines:
        return [flow.each, flow.lines]
    return [  # its backfill serves them all
        [other.entity, other.each, other.key, other.map, other.where, other.transform, sorted(other.fields)]
        for other in documents.readers_of(config, flow)
        if other.each
    ]


def traits_of(config: HubConfig, flows: Sequence[Flow]) -> dict[str, Traits]:
    """By flow name.  What holds for a whole entity is found once, since one can have hundreds of flows."""
    traits: dict[str, Traits] = {}
    for entity, some in grouped(flows, lambda flow: flow.entity).items():
        reads_actions = shops.reads_actions(config, entity)
        with_stock_table = frozenset(each.system for each in config.flows_about(entity) if level_columns(each))
        traits |= {flow.name: _traits(config, flow, with_stock_table, reads_actions=reads_actions) for flow in some}
    return traits


def _traits(config: HubConfig, flow: Flow, with_stock_table: frozenset[str], *, reads_actions: bool) -> Traits:
    has_shop_ids = shops.has_shop_ids(config, flow)
    return Traits(
        shape=_further_shape(config, flow),
        has_own_ids=has_shop_ids,
        keeps_keys=has_shop_ids or shops.is_action(config, flow),
        # What was typed into a checkout must not replace what an account or a database has.
        gives_way=shops.reads_buyers(flow),
        # An order may have another address than its account, and would be taken for somebody else's.
        is_read_first=flow.inbound and flow.resource == "customers" and has_shop_ids,
        # Only the log tells a new shipment, receipt or record of a saga from an old one.
        scans_after_log=reads_actions or bool(flow.movements and flow.movements.receipts) or flow.starts_sagas,
        overwrites_levels=connector_class(config.systems[flow.system].type).overwrites_levels,
        contradictions=dict.fromkeys(status_fields(config, flow), SHIPPED_AND_CANCELLED),
        with_stock_table=with_stock_table,
    )


def reader_for(config: HubConfig, route: Route, routes: Sequence[Route]) -> Reader | None:
    """`routes` are those of its entity."""
    if (spec := route.flow.movements) is None:
        return None
    if spec.count:
        return CountReader(route, routes, spec)
    return MovementReader(config, route, routes, spec)
