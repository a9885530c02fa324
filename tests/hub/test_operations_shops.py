"""Reconciliation of the two shop stand-ins, which store values in their own forms and have coarse versions."""

import pytest

from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.testing.shopify import ShopifyStandIn
from crdtsync.testing.woocommerce import WooCommerceStandIn
from tests.hub.connectors.test_woocommerce import table
from tests.hub.idleness import settle
from tests.hub.test_operations import found
from tests.system.integration.waiting import until

ENTITY = '[entities.product.fields]\ntitle = "lww"\nprice = { type = "decimal" }\n'


@pytest.mark.long
def test_lost_webhooks_of_two_shops_are_made_up_for(hub):
    with ShopifyStandIn() as shopify, WooCommerceStandIn() as woo:
        text = '[hub]\nlisten = "127.0.0.1:0"\n' + ENTITY
        for name, shop in (("shopify", shopify), ("woo", woo)):
            text += f"[systems.{name}]\n{table(shop.settings | {'poll_interval': '1h'})}"
            text += f'[[flows]]\nsystem = "{name}"\nentity = "product"\ndirection = "both"\n'
        for sku in "ABC":
            shopify.add_product(sku, f"Tea & cake {sku}", "4.5", None)
        running = hub(text)  # neither shop has a webhook URL
        until(lambda: len(woo.products()) == 3, 20)
        settle(running)
        reconciler = Reconciler(running.pipeline.state, running.config)
        results = reconciler.with_store() + reconciler.between("woo", "shopify")
        assert [(result["read"], result["different"]) for result in results] == [(3, 0)] * 3
        shopify.edit("A", price="5")
        woo.delete("B")
        woo.add_product("D", "Scone", "2", None)
        assert {row[1:] for row in found(reconciler.between("woo", "shopify"))} == {
            ("A", "differing", "price"), ("B", "missing", ""), ("D", "extra", ""),
        }  # fmt: skip
        assert all(result["queued"] == result["different"] > 0 for result in reconciler.with_store(fix=True))
        until(lambda: sorted(shopify.products()) == ["A", "C", "D"] and woo.products()["A"]["price"] == 5, 20)
        until(lambda: not found(reconciler.with_store() + reconciler.between("woo", "shopify")), 20)
