"""Shipments, cancellations and notes: writes to a shop that cannot be taken back.  See docs/guide/hub-orders.md.

The connector makes a repeat harmless.  These modules decide what is sent at all.

| module     | job                                                         |
|------------|-------------------------------------------------------------|
| `delivery` | waits for the sources, and then delivers as other flows do  |
| `planner`  | what is new, what is old, and what needs a person's word    |
| `lines`    | a shipment's lines, all or none                             |
| `starts`   | when a flow began                                           |
"""
