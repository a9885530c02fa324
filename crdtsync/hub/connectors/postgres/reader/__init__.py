"""The reader of PostgreSQL's catalog.  The number of its requests does not depend on the number of tables.

| module    | job                                                                 |
|-----------|---------------------------------------------------------------------|
| `aspects` | the queries about a table, such as its columns or the role's rights |
| `catalog` | runs them for one table or for all, and builds each `Relation`      |
| `stamps`  | lets a delivery check that its tables have not changed              |

Outside `Catalog.one_look`, every question goes to the server.  Inside, the first question about an aspect reads it for
the tables of all flows, and the answers last until the look ends.  So no answer is older than the loop that uses it,
and nothing has to be invalidated after a migration or a GRANT.
"""
