"""A seed has staff and a database edit a shop's catalogue.  The hub has to bring each edit to the other side.

The hub runs the unedited file of `hub init` with SQLite.  It and the shop's stand-in run in one thread on the virtual
clock, without sockets.  The oracle never asks the hub: it reads the side that an event has edited, before and after.
A side edits only what the other has not edited since both last showed the same, so the right result does not depend on
timing.  Sales and goods received need no such turn.  At each *agreement*, all of this has to come true:

- The shop and the tables both have the oracle's catalogue, so no edit was lost.
- The hub has removed no product or variation from the shop whose row the database has not deleted.
- The hub is healthy, and has no dead letter or open conflict.  The operator only confirms deletions by staff.
- At the end, `hub verify` repairs nothing, and the hub writes nothing more.

| module                   | job                                                                  |
|--------------------------|----------------------------------------------------------------------|
| `events`                 | what staff, buyers, the database and the hub's operator do           |
| `incidents`              | lost logs and restores, for `test_recovery.py`                       |
| `trial`                  | runs the events of a seed, and checks the agreements                 |
| `oracle`                 | the catalogue that both sides have to show                           |
| `claims`                 | keeps the two sides from editing the same thing                      |
| `site`                   | the hub, its clock, and its way to the shop                          |
| `tables`                 | reads and edits the database                                         |
| `shopify`, `woocommerce` | read and edit a shop, with the same methods                          |

    CATALOGUE_SEEDS=7,20-29 pytest tests/hub/catalogue/test_seeds.py -k shopify

A failure prints the seed's events.  To add a kind of event, write a function with `@event` in `events.py`.  That gives
the seeds other events, so keep a fault that a seed has found in `test_faults.py`.
"""
