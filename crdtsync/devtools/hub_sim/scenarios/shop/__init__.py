"""The scenarios with a shop and an ERP's database.  Their hub files are those of the guides.

| module         | holds                                                                             |
|----------------|-----------------------------------------------------------------------------------|
| `base.py`      | the systems and their faults                                                      |
| `receiver.py`  | hands the shops' webhooks to a hub                                                |
| `catalogue.py` | products that both sides create, edit, rename and delete                          |
| `stock.py`     | counts, receipts, sales, cancellations and tills; `levels.py` has its oracle      |
| `orders.py`    | orders in, and shipments, cancellations and notes out; `books.py` has its oracle  |
"""
