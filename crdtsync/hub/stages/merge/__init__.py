"""Stage 4, merge: computes a record from the last edit of each system, and notes what changed for the change log.

One node at a time merges, so nodes never fight over a field.

| module                | job                                                                 |
|-----------------------|---------------------------------------------------------------------|
| `merger`              | merges one record                                                   |
| `candidates`          | the edits that compete for a field                                  |
| `policies`            | which of them wins                                                  |
| `coarse_times`        | the edits whose order a shop's times leave open                     |
| `conflicts`           | the conflict log, and the conflicts that wait for a person          |
| `voided_edits`        | logs the edits that have lost to a deletion                         |
| `contested_deletions` | asks whether such a record stays, if a shop is involved             |
| `creations`           | conflicts about a key that two databases have both generated        |
| `equal_rows`          | conflicts about concurrent changes of a row without a key           |
| `time_stamps`         | the fields in which two new rows may differ and still be one        |
| `starts`              | conflicts about a counter that had different values at the start    |
| `lost_updates`        | counts concurrent edits, and keeps the amounts that a number lost   |
| `counter_questions`   | asks whether such a number is a counter                             |
| `oversold`            | conflicts about a counter's total that a database refuses           |
| `twins`               | finds the moves of a counter that two systems have both made        |
| `repeats`             | conflicts about those                                               |
| `switches`            | converts a field that becomes a counter, or stops being one         |
| `service_edits`       | finds the edits that services have made through the store's API     |
| `races`               | those of them that were concurrent with the hub's own write         |
| `write_checks`        | whether they are valid, at the call and at the merge                |
| `calls`               | separates the valid calls from the invalid ones                     |
| `remote_edits`        | finds the edits that other nodes have read                          |
| `copied_totals`       | counts a new row once if restored nodes have each read it           |
| `reinserted_rows`     | corrects counters where a deletion meets a branch's reinsertion     |
| `ledgers`             | counts, movements and levels                                        |
| `posts`               | writes a unit's movements to their ledgers, before the merge        |
| `moved_rows`          | merges records that have only got movements, without expanding them |
| `renaming`            | moves a record to another key                                       |
| `rename_requests`     | renames the records whose keys the sites have changed               |
| `rename_notices`      | moves a branch's links after the office's renames                   |
| `reunion`             | joins what two nodes have written for a record, around a failover   |
| `place_reunion`       | joins their notes of the keys under which a system has the records  |
| `publishing`          | gives a changed record a version, and its entries in the change log |
| `totals`              | a stock with locations, and their total                             |
| `tied_movements`      | conflicts about a sale in the second of a count                     |
| `contradictions`      | conflicts about values such as `shipped` and `cancelled`            |
| `level_conflicts`     | conflicts about a shop's unexplained stock level                    |
"""
