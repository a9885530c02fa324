"""Decides which products a shop gets as drafts, and refuses catalogues that would be sold on different terms.

See `connectors/other_shops.py`.
"""

from __future__ import annotations

from crdtsync.hub.commerce.shops import is_shop
from crdtsync.hub.config.checks import StoredNotes
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors.other_shops import OtherShops, SharesProducts
from crdtsync.hub.connectors.shop_catalogue import OBJECT, PARENTS, CatalogueColumns, is_catalogue
from crdtsync.hub.connectors.shop_terms import SALE_DATES
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.merged import Winner
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.spec import Findings, Flow, HubConfig
from crdtsync.hub.store.links.edit import EXISTS, NEVER
from crdtsync.hub.store.state import State, merged_prefix

NEEDED_TERMS = {"tax_class", "visibility", *SALE_DATES}


def has_products(config: HubConfig, flow: Flow) -> bool:
    return flow.resource in ("products", PARENTS) and is_shop(config, flow.system)


def problems(config: HubConfig) -> Findings:
    """The hub publishes the products of a catalogue, so it has to know when another shop changes their terms."""
    flows = [flow for flow in config.whole.flows if has_products(config.whole, flow) and not flow.dry_run]
    for index, flow in enumerate(config.flows):
        partners = [each for each in flows if flow in flows and (_feeds(each, flow) or _feeds(flow, each))]
        own = CatalogueColumns([each for each in flows if each.link == flow.link]).mapped
        needed = {"visibility"} if flow.resource == PARENTS else NEEDED_TERMS
        if partners and (missing := sorted(needed - own)):
            entries = ", ".join(f'{name} = "{OBJECT}.{name}"' for name in missing)
            message = (
                f"{flow.system} shares its catalogue with {partners[0].system}, so they could sell a product on "
                f"different terms. Add these fields to [entities.{flow.entity}], and to this flow's `map`: {entries}. "
                "List them in `read_only` of each flow whose table has no such columns."
            )
            yield ("flows", index, "map" if flow.map else "entity"), message


def _feeds(source: Flow, target: Flow) -> bool:
    is_other_shop = source.entity == target.entity and source.system != target.system
    return is_other_shop and source.inbound and not source.movements and target.outbound and is_catalogue(target)


def note_start(store: State, flow: Flow) -> None:
    """Call it when a flow that writes products runs for the first time."""
    StoredNotes(store, flow.system).put(_start_of(flow), store.clock.time())


def _start_of(flow: Flow) -> str:
    return f"start of {flow.entity}"


def creates_draft(connector: Connector, flow: Flow, item: Item) -> bool:
    """Whether a planned write creates a product for review.  A variation is on sale whenever its parent is."""
    if item.error or not (item.intent and item.intent.creates) or (item.write.data.get(OBJECT) or {}).get("parent"):
        return False
    return isinstance(connector, SharesProducts) and connector.other_shops.needs_review(flow, item.write.key)


def equip(config: HubConfig, store: State, connector: Connector) -> None:
    if not isinstance(connector, SharesProducts):
        return
    file, own = config.whole, connector.system.name
    entities = {flow.entity for flow in connector.flows if has_products(config, flow)}
    shops = {flow.system for flow in file.flows if flow.entity in entities and has_products(file, flow)}
    if others := shops - {own}:
        lacks_terms = any(not CatalogueColumns(file.flows_of(shop)).mapped >= NEEDED_TERMS for shop in shops)
        connector.other_shops = _KnownShops(store, others, lacks_terms=lacks_terms)


class _KnownShops(OtherShops):
    def __init__(self, store: State, names: set[str], *, lacks_terms: bool) -> None:
        self._store, self._names, self.lacks_terms = store, names, lacks_terms

    def needs_review(self, flow: Flow, key: str) -> bool:
        start = StoredNotes(self._store, flow.system).get(_start_of(flow))
        creation = self._creation(flow, key)
        return (self.lacks_terms and creation.system in self._names) or (start is not None and creation.time < start)

    def _creation(self, flow: Flow, key: str) -> Winner:
        (row,) = self._store.rows.packed(merged_prefix(flow.entity), [key])
        return read_merged(row).winners.get(EXISTS, Winner("", NEVER))
