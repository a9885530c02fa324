"""A stand-in for a WooCommerce shop, to try a hub file without one: see docs/reference/connectors/woocommerce.md.

`standin` has the actions of shoppers and staff and sends the webhooks, `api` is the REST API, `shop` holds the data,
and `shapes` renders it as JSON.
"""

from crdtsync.testing.woocommerce.standin import WooCommerceStandIn

__all__ = ["WooCommerceStandIn"]
