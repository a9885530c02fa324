"""The sync state of records, as the stages load and change it.

A record is stored in one of two forms.  *Expanded*, it has a row for its merged state and a row for each link, and
every rule applies to it.  *Settled*, it has one small row, on which the stages carry out ordinary changes directly.
Whatever that row cannot express expands the record, and it settles again once it fits.  Both give the same results.

| module           | job                                                                          |
|------------------|------------------------------------------------------------------------------|
| `merged`         | the merged state: the values that the hub publishes, and where they are from |
| `record`         | an expanded record while a page is processed                                 |
| `settled`        | the row of a settled record                                                  |
| `settling`       | converts between the two forms                                               |
| `stored`         | reads a record's row, in whichever form and format it is                     |
| `glances`        | reads one link of a record without expanding it                              |
| `shared_links`   | the links that a bulk creation stores once for a page of records             |
| `invariants`     | the rules that every stored record keeps                                     |
| `unmerged`       | what a branch has edited since the record's last merge                       |
| `rivals`         | what nodes have written concurrently for a record, as around a failover      |
| `places`         | under which key a system has a record, while a rename has not reached it     |
| `sent_moves`     | the changes of keys of the hub's last transaction, until their echoes come   |
| `rival_places`   | the places that nodes have changed concurrently                              |
| `rival_renames`  | which of the former node's renames a successor has yet to repeat             |
| `key_requests`   | the new keys that a site has asked the office for                            |
| `spellings`      | a system's own spellings of keys                                             |
| `departures`     | where the records went that have left a key, for late movements              |
| `duplicates`     | where a merged duplicate's late edits go, and the answers about such records |
| `held_deletions` | what the stages know of a record that another one replaces                   |
| `joining`        | what counters had at the start, while a database is read for the first time  |
| `returning`      | the counters of the deleted rows that an undo is putting back                |
| `generated_keys` | which tables generate their keys                                             |
| `counter_forms`  | for which fields the stored edits are parts of a sum                         |
| `work`           | the records of one page: read once, changed in memory, committed once        |
| `ledger_reads`   | a record's ledgers as the store has them now                                 |
| `claims`         | the rows that are not the hub's, or whose writes wait                        |
| `members`        | the rows that belong to a system's subset                                    |
| `display`        | a value in the form that operators get                                       |
| `flow_conflicts` | the questions about a whole flow                                             |
"""
