"""WooCommerce: products, orders and customers through webhooks and the REST API.

See docs/reference/connectors/woocommerce.md.

| module                                         | job                                                             |
|------------------------------------------------|-----------------------------------------------------------------|
| `connector`, `settings`                        | the entry point: defaults, checks and webhooks                  |
| `api`, `clock_changes`                         | the REST client, and the times that it must not send            |
| `bodies`                                       | finds the JSON among a plugin's notices                         |
| `reader`, `duplicates`                         | polls, scans and fetches; finds products that share a SKU       |
| `events`, `order_events`, `order_object`       | translate what the shop sends                                   |
| `order_lines`, `order_amounts`                 | what a line has sold; the amounts of an order and its refunds   |
| `type_changes`                                 | deletes the records that a change of type has left behind       |
| `removed_variations`                           | deletes the records of variations that staff have removed       |
| `texts`                                        | the shop's forms of names, SKUs and descriptions                |
| `writer`, `product_values`                     | write products, and tell what the shop would drop               |
| `catalogue/`                                   | parents, variations, categories, attributes and images          |
| `order_writes`, `shipments`, `cancellations`   | write notes, shipments and cancellations, exactly once          |
| `progress`, `fulfillments`, `refunds`          | what has shipped; the shop's fulfillments; a refund's items     |
| `emails`                                       | counts the emails of writes, and warns of them and of gateways  |
| `customers`                                    | writes customers                                                |
"""

from crdtsync.hub.connectors.woocommerce.connector import WooCommerce

__all__ = ["WooCommerce"]
