"""A stand-in for a WooCommerce shop, to try a hub file without one: see docs/reference/connectors/woocommerce.md.

`standin` has the actions of shoppers and staff, and `hooks` sends the webhooks.  `api` is the REST API, with `listing`
for its lists.  `shop` and `orders` hold the data and its rules, in the indexed tables of `posts`.  `forms` is what
WordPress does to texts and numbers, and `shapes` renders the data as JSON.

tests/hub/connectors/test_woocommerce_contract.py compares it with recordings of a real shop.
"""

from crdtsync.testing.woocommerce.standin import WooCommerceStandIn

__all__ = ["WooCommerceStandIn"]
