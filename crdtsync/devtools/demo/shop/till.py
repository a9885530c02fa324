"""A till: a program that embeds an edge node and books its sales there, with or without a network."""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import crdtsync
from crdtsync.devtools.demo.network import ProxyNetwork
from crdtsync.devtools.demo.shop.groceries import Basket, Product
from crdtsync.errors import Overloaded

ATTEMPTS = 30  # each waits for `write_stall_max`
RECORDS = "default"  # the bucket; a till has no use for the hub's inbox and event log, which are in another


class Till:
    def __init__(self, name: str, folder: Path, join: str, network: ProxyNetwork, **settings: Any) -> None:
        """All its traffic goes through `network`, which can cut it."""
        self.name = self.label = name
        proxy = network.outbound_address(name)
        self.node = crdtsync.open(
            folder / name, name=name, role="edge", join=[join], buckets=[RECORDS], connect_proxy=proxy, **settings
        )

    def sell(self, basket: Basket) -> None:
        """Writes can stall while the node takes in what it has missed.  A repeat is safe, since movements have ids."""
        for _ in range(ATTEMPTS - 1):
            with suppress(Overloaded):
                self._book(basket)
                return
        self._book(basket)

    def _book(self, basket: Basket) -> None:
        with self.node.batch():
            for sku, units in basket.units.items():
                self.node.map(f"product:{sku}").ledger("stock").post(f"{self.name}:{basket.id}", -units)

    def products(self) -> dict[str, Product]:
        found = {}
        for item in self.node.items("product:"):
            fields = item.value
            price = None if fields.get("price") is None else Decimal(str(fields["price"]))
            found[item.key.removeprefix("product:")] = Product(fields.get("title"), price, fields.get("stock"))
        return found

    def close(self) -> None:
        self.node.close()
