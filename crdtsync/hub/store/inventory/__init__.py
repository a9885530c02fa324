"""What the hub has put into outside systems, and the decisions that have to outlast a change of its file.

Before a connector creates or alters anything but records, it notes that in its `stored_inventory`, with the former
state.  `runtime/removal/` has it undo that.  Nothing here holds a secret.

| module          | job                                                                      |
|-----------------|--------------------------------------------------------------------------|
| `objects`       | the objects in one system                                                |
| `usage`         | the systems and tables that the hub has used                             |
| `former_places` | the databases that a system has moved away from                          |
| `decisions`     | how each table's ids are kept, and what it has missed or got as a copy   |
| `leftovers`     | the difference between those and the file, for the status and a plan     |
| `retained`      | the tables of old data that migrations have left                         |
| `renames`       | moves the entries of a table that was renamed                            |
| `draining`      | the entities that a removal is delivering, for the status                |
| `retirement`    | keeps a hub that was removed, or a system without its ids, from starting |
"""
