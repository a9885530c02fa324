"""Orders, shipments, customers and stock levels.  See docs/guide/hub-orders.md and docs/guide/hub-stock.md.

It builds on the core, which does not import it: `extension.py` fills the points of `hub/rules/extension.py`, and the
runtime passes each outbound flow to `deliveries.py`.  The ledger itself, with its counts and locations, is a merge
policy of the core, since services and tills post to it without any shop.

| part         | job                                                                                          |
|--------------|----------------------------------------------------------------------------------------------|
| `shops`      | what a file's flows mean in a shop's order cycle, and their defaults                         |
| `preset/`    | the `[shop]` section, which stands for the usual tables, entities and flows                  |
| `flows`      | chooses each flow's traits, mapper and reader                                                |
| `catalogue`  | leaves a parent's fields out of a variation; the connectors translate the rest               |
| `families`   | lets an edit of a variation hold back the deletion of its parent                             |
| `follower`   | sees each commit's changes of shipments and order lines                                      |
| `orders/`    | reads one state of a document as several records: the order, its lines and its buyer         |
| `customers/` | recognises one person across shops and databases                                             |
| `stock/`     | posts a document's lines as movements, and keeps an account of each level that a shop has    |
| `actions/`   | sends shipments, cancellations and notes once, since they cannot be taken back               |

An order passes `orders/stage.py`, which makes its records, and `stock/movements.py`, which posts its lines.  The sale
is also booked in its own shop's `stock/account.py`, so that `stock/levels.py` writes it only to the other shops.
A database's new lines need no account, and take the shortcut in `stock/new_documents.py`.
`stock/unexplained.py` judges a level that no order explains.  The ERP's shipment returns through `actions/planner.py`.
"""
