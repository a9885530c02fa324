"""A flow's `adapt`: a table that an application has designed says things in its own way.

It has codes for a status, holds a product's id where the hub has the SKU, and has required columns of which the hub
knows nothing.  A wrapper around the database's connector translates, so the stages see only the hub's values.

| module      | job                                                   |
|-------------|-------------------------------------------------------|
| `noted_ids` | remembers which product an order's line was given     |
| `past_keys` | remembers the SKU that a product had earlier in a log |
| `table`     | translates the events and the writes of one table     |
| `adapter`   | the wrapper                                           |

`config/adapting.py` has the mistakes in `adapt`.
"""
