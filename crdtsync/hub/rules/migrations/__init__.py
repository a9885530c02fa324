"""Notices the migrations of a database that is read, and says what each one means for its flows.

The hub keeps a *model* of each table.  A stream reports that the schema may have changed before it yields the next
page.  The hub then reads the catalogue, and derives typed changes from the difference.  Nothing here writes to a
database: `schema/tables/` repeats the changes in the copies.

| module          | job                                                                          |
|-----------------|------------------------------------------------------------------------------|
| `models`        | the model of a table, and how it is stored                                   |
| `reading`       | reads the present models from the catalogue                                  |
| `changes`       | which table is which, and the changes between two models                     |
| `helper_tables` | knows the tables that tools make while they alter another                    |
| `outcomes`      | what the changes of a table mean for one of its flows                        |
| `recopies`      | which changes need a new copy of the table, and whether one is possible      |
| `values`        | what becomes of a value when its column gets another type                    |
| `defaults`      | recognises a default that a flow has translated                              |
| `questions`     | asks a person whether a table or a column was renamed                        |
| `emptied_columns` | what becomes of a column that was dropped and added again                  |
| `losses`        | what else such a question covers                                             |
| `holds`         | the tables that wait, and the copies that have yet to follow                 |
| `column_notes`  | the changed columns, for the edits that a copy has made before it followed   |
| `keyless_copies` | holds a copy without a key that has dropped a column                        |
| `early_counters` | holds a site's table that has a counter's column again before its model does |
| `shared_keys`   | holds a table in which the flow's key is not unique                          |
| `lost_keys`     | the foreign keys that one database has given up, and another still has       |
| `tracker`       | stores what a look has found, and screens the rows that are read             |
| `partitions`    | what a partition knows of all this                                           |
"""
