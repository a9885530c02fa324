"""WooCommerce: products, orders and customers through webhooks and the REST API.

See docs/reference/connectors/woocommerce.md.

`connector` is the entry point, `api` the REST client, `events` translates what the shop sends, `reader` polls, scans
and fetches, and `writer` writes products.
"""

from crdtsync.hub.connectors.woocommerce.connector import WooCommerce

__all__ = ["WooCommerce"]
