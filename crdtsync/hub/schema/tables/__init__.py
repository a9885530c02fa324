"""Creates the tables of the flows that have `table_like`, and follows the columns of their models.

A table's *model* is the table of the same entity in the system that `table_like` names.

- The hub alters only the tables that it has created.  It saves what it drops, unless a person has given that up.
- With `schema = "whole"`, a table whose model is of the same kind is an exact copy, with all that belongs to it.
- A flow without a `map` writes only the columns that its table is known to have.  When the table gains one, all records
  are delivered again.  So a change that comes before its column is late, and no dead letter.
- A table that has vanished is created again after a while.  Its missing rows are no deletions.

| module             | job                                                              |
|--------------------|------------------------------------------------------------------|
| `likeness`         | what a table should look like, given its model and the two flows |
| `differences`      | how a table differs from that, and the warnings about it         |
| `known`            | what the hub has stored about a table                            |
| `choice`           | which objects of a schema belong in an exact copy                |
| `copier`           | creates those objects, and follows their changes                 |
| `closest`          | the indexes, checks and enums of a table that is no exact copy   |
| `awaited_keys`     | the keys that a large table gets only after its first copy       |
| `rights`           | keeps a copy from being more open than its model                 |
| `renaming`         | gives a copy the new names of its model                          |
| `keys`             | drops the foreign and unique keys that a model has given up      |
| `leftovers`        | the other rules that an exact copy has to lose, and renamed ones |
| `dropped_columns`  | keeps or drops the columns that a model has dropped              |
| `dropped_tables`   | likewise, its tables                                             |
| `stranded_edits`   | lists the copy's edits of such a table                           |
| `dropped_objects`  | drops the views, functions and types that a model has dropped    |
| `drop_answers`     | whether `follow_drops` or an earlier answer covers a drop        |
| `lost_columns`     | prepares the return of a column that only a copy has dropped     |
| `followed_notes`   | stores when a copy has followed its model's changed columns      |
| `conversions`      | follows a narrower or another type                               |
| `recopying/`       | copies a table again if it cannot follow in place                |
| `late_successors`  | lets a site do that after the others                             |
| `partitions`       | removes the partitions that a model has given up                 |
| `questions`        | asks a person before a copy loses data                           |
| `copies`           | what they share during a look                                    |
| `refusals`         | turns what a database refuses into warnings                      |
| `retries`          | when a refused object or key is tried again                      |
| `erasures`         | deletes forgotten records in the tables of old data              |
| `withdrawals`      | finds the old records that lose their consent with present ones  |
| `declared`         | the tables of flows with `create_table`, which have no model     |
| `keeper`           | the task of one system that creates and alters its tables        |
| `steps`            | the steps of one look of that task, in their order               |
| `look`             | what those steps hand on to each other                           |
| `present`          | reads the tables that the system has now                         |
| `models`           | reads their models                                               |
| `settling`         | finds the tables whose migrations have settled                   |
| `doubtful_keys`    | finds the one-way copies whose new `key` may be a mistake        |
| `exact`            | chooses the exact copies, and runs their copiers                 |
| `creation`         | creates the other tables                                         |
| `columns`          | adds and widens columns                                          |
| `naming_columns`   | notes which columns name the rows of a copy without a key        |
| `redeliveries`     | retries refused rows after a change of the schema                |
| `completion`       | publishes which tables still lack rows or keys                   |
| `earlier_changes`  | says how far a model's changes have come in the copy             |
| `describer`        | stores the names and columns that queries need                   |
| `sequences`        | the task that keeps its sequences in their ranges of ids         |
| `references`       | the task that warns of undeclared references to local ids        |
"""
