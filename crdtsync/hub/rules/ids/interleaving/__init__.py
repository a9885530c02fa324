"""Interleaved ids: keys are shared, and each database takes new ones from a *series* of its own, such as 2, 12, 22.

- A MySQL server has one series for all its databases, which only its administrator sets.  The hub notes it, and gives
  each PostgreSQL system a series that is left.  So the file has no numbers, and the hub's state can be lost.
- A server that has lost its setting is a warning, and its flows go on.  Each row that arrives raises the table's
  counter past its id, so stopping them would make two rows with one id far more likely.
- Two such rows are a conflict in any case; see `stages/merge/creations.py`.

| module       | holds                                                                 |
|--------------|-----------------------------------------------------------------------|
| `allotment`  | which series each database can have                                   |
| `assessment` | whether some databases can interleave their ids, and what to set      |
| `stored`     | each system's series in the hub's state                               |
| `servers`    | notes the series of a MySQL server, and warns if it is wrong          |
| `strays`     | notices the rows of a connection that does not follow its server      |
| `stepper`    | keeps PostgreSQL's sequences in their series                          |
| `preview`    | the series in `hub plan` and `hub check`                              |

`crdtsync.hub.schema.tables.sequences` has the task that calls them.
"""
