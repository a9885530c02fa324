"""An imitation of a Shopify shop, for trying a hub file without one: see docs/reference/connectors/shopify.md.

It needs the extra `stand-ins`.  Run it with `python -m crdtsync.testing.shopify`, or in a test:

    with ShopifyStandIn() as shop:
        shop.add_product("A-1", "Anvil", "25.00", 10)
        shop.webhook_url = "http://127.0.0.1:7430/hooks/shopify"
        shop.sell({"A-1": 2})
"""

from crdtsync.testing.shopify.standin import ShopifyStandIn

__all__ = ["ShopifyStandIn"]
