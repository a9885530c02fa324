"""A web shop: its stand-in, and the demo's own note of the orders that have to reach the ERP."""

from __future__ import annotations

from typing import Generic, TypeVar

from crdtsync.devtools.demo.shop.groceries import Basket, Product
from crdtsync.devtools.demo.shop.orders import Order, Shipment, lines_of
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn

DOMAIN = "@households.example"

StandIn = TypeVar("StandIn", bound=ShopifyStandIn | WooCommerceStandIn)


class WebShop(Generic[StandIn]):
    def __init__(self, name: str, label: str, stand_in: StandIn, household_ending: str) -> None:
        """`name` is its system in the hub file.  See `Scale` for `household_ending`."""
        self.name, self.label, self.stand_in = name, label, stand_in
        self.placed: list[Order] = []
        self._household_ending = household_ending
        self._accounts: dict[int, int] = {}  # the shop's id of each household

    def sell(self, basket: Basket) -> None:
        """A household opens an account with its first order."""
        if not basket.units:
            return
        household, email = basket.household, f"{basket.household}{DOMAIN}"
        if household not in self._accounts:
            self._accounts[household] = self.stand_in.add_customer(email, "Household", str(household))
        order = self.stand_in.sell(basket.units, customer=self._accounts[household])
        if str(household).endswith(self._household_ending):
            self.placed.append(Order(str(order), email, lines_of(basket.units.items())))

    def products(self) -> dict[str, Product]:
        return {sku: Product(p["title"], p["price"], p["stock"]) for sku, p in self.stand_in.products().items()}

    def shipments(self) -> list[Shipment]:
        return [
            Shipment(str(one["order"]), one["carrier"], one["tracking_number"], lines_of(one["lines"].items()))
            for one in self.stand_in.shipments()
        ]
