"""Stages 6 to 8, plan, write and confirm: bring a system up to date, a batch at a time.

| module             | job                                                                       |
|--------------------|---------------------------------------------------------------------------|
| `loop`             | the one delivery loop: due, plan, gate, write, confirm, retry             |
| `scheduled`        | that loop for flows with a `schedule`, which rest between their runs      |
| `withdrawals`      | finds the withdrawals of consent between its runs                         |
| `flows`            | builds a system's flows, and decides which of them share a loop           |
| `delivery`         | the stages of one flow                                                    |
| `dues`             | the strategy for what is due; `changes` has another, for every change     |
| `batches`          | the strategy for what is written together; `ordered` extends it           |
| `mirror`           | that for a one-way copy, whose foreign keys are off                       |
| `checked`          | that for any other database, which gets the same where it can             |
| `backlog`          | which records have changed since a flow's position                        |
| `first_copy`       | whether a flow has delivered what its sources had at first                |
| `one_way`          | plans and confirms for a system that is only written to: whole records    |
| `two_way`          | plans and confirms for a system that is also read: the fields that differ |
| `settled`          | a compiled shortcut for settled records                                   |
| `stored_forms`     | whether a database has to return the rows that it gets                    |
| `updates`          | an update adds to counters, and overwrites no unread edit                 |
| `outdated_edits`   | carries a copy's edits from before a migration over, or lists them        |
| `migrated_values`  | works out what that migration has done to a column's values               |
| `missing_rows`     | an update whose row is gone waits for the log, and inserts nothing        |
| `doomed_rows`      | the rows of a shop that are read once more before their deletion          |
| `ignored_values`   | finds the values that a system has accepted and not stored                |
| `resends`          | sends those once more to a target that is not verified                    |
| `numbers`          | numbers two-way deliveries, and fences those that got no answer           |
| `stamps`           | what only this system's triggers set in a written row becomes an edit     |
| `skipped_checks`   | reports stock that is oversold while a trigger's check is skipped         |
| `items`            | builds a write in the system's shape                                      |
| `moves`            | changes the keys of a system's rows in place, in an order that frees each |
| `waves`            | the order in which one transaction moves the rows of a table              |
| `numbered_moves`   | ends that transaction's moves once its number shows what became of it     |
| `carried_rows`     | the rows whose keys the database changes along with their parent's        |
| `spare_keys`       | keys under which a row waits during a swap                                |
| `replication`      | in a cluster, moves and two-way creations wait for a standby              |
| `writer`           | calls the connector through the gate, at the flow's rate                  |
| `giving_way`       | how a transaction goes on after it has met a lock of the application      |
| `held_rows`        | names the row and the session in the status                               |
| `old_files`        | deletes a derived entity's old files after an erasure in its sources      |
| `failures`         | the dead letters of writes that were rejected                             |
| `retries`          | when to try those again whose cause can end by itself                     |
| `subsets`          | makes the rows due that enter or leave a system's subset                  |
| `taken_keys`       | refuses the insert of a row whose key a quarantined row has               |
| `screened_dues`    | makes the records due whose verdict of `rules/privacy` has changed        |
| `screened_changes` | applies that verdict to a flow that delivers every change                 |
"""
