"""Derived entities: the records of an entity with `sql` are the result of that query.  See docs/guide/hub-derived.md.

The node that merges has a task for each.  It copies the columns that the query reads, computes every record, and then
follows the change log.  It stores only the records, and writes only those that differ.  So a restart, a failover and a
new query are all the same case, and none of them can lose a change.

| module         | job                                                          |
|----------------|--------------------------------------------------------------|
| `waiting`      | holds a start back until the query's entities are complete   |
| `sources`      | reads the records of the query's entities, and their changes |
| `outlet`       | lets the main hub follow them in a partition                 |
| `holds`        | holds a stream meanwhile, on the node that reads it          |
| `partitioned`  | follows all partitions of the query's entities, to a cut     |
| `records`      | writes the result's rows as records                          |
| `derivation`   | takes the changes in, and writes what they affect            |
| `verification` | compares all records with the query again, now and then      |
| `deriver`      | the task                                                     |
| `consent`      | keeps records without consent out of the query               |

`config/derived.py` checks the query, and `crdtsync/query/views/` finds and computes what a change affects.
"""
