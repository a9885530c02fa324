"""Registers orders, shipments, customers and stock levels with the core's extension points."""

from __future__ import annotations

from itertools import chain

from crdtsync.hub.commerce import flows, reviews, shops
from crdtsync.hub.commerce.customers.pairing import customer_tables
from crdtsync.hub.commerce.families import doomed_variations
from crdtsync.hub.commerce.follower import Follower
from crdtsync.hub.commerce.orders import checks, readers
from crdtsync.hub.commerce.orders.stage import Documents
from crdtsync.hub.commerce.orders.together import WholeDocuments
from crdtsync.hub.commerce.preset import section
from crdtsync.hub.commerce.stock.accounts import follow_rename
from crdtsync.hub.commerce.stock.levels import LevelWrites
from crdtsync.hub.commerce.stock.old_documents import OldDocuments
from crdtsync.hub.rules.extension import Extension, Shorthand

COMMERCE = Extension(
    shorthands={"shop": Shorthand(section.Shop, section.mistakes, section.document)},
    flow_defaults=shops.with_defaults,
    complete=readers.settle_element_flows,
    problems=lambda config: chain(checks.problems(config), reviews.problems(config)),
    traits=flows.traits_of,
    mapper=flows.mapper_for,
    reader=flows.reader_for,
    page_reader=Documents,
    record_follower=Follower,
    follow_rename=follow_rename,
    old_documents=lambda store, routes, cutoff: OldDocuments(store, routes, cutoff).may_forget,
    level_planner=LevelWrites,
    doomed_parts=doomed_variations,
    document_parts=lambda config, store, entity: WholeDocuments(config, store).parts_of(entity),
    equip=reviews.equip,
    paired_entities=shops.paired_entities,
    row_matchers=customer_tables,
)
