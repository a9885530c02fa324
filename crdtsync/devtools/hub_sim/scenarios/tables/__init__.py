"""Scenarios with databases, a cache and a flow of changes.

Every row has a `tag`, which the application gives it and never changes, and every edit writes a value that no other
has.  So the oracle can follow a row and an edit through all systems, whatever their keys are, without asking the hub.

- `layout`: the tables, and the hub file.
- `application`: the writes.
- `base`: the systems and their faults.
- `history`, `oracle`, `copies`: what the journals say, and the checks.
- `one_way`, `two_way`, `renames`, `gate`, `undo`: the scenarios.
"""
