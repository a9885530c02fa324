"""One writer for all flows into a database: in the order of its foreign keys, and a source's transaction as one.

| module        | job                                                                          |
|---------------|------------------------------------------------------------------------------|
| `writers`     | the threads of a system, and what they do when a table or the database fails |
| `group`       | the flows that are written together, turn by turn                            |
| `joint`       | one transaction for all partitions, in the main hub                          |
| `member`      | one flow's position, requests and stages                                     |
| `finder`      | what is due in a turn                                                        |
| `pieces`      | divides that if it is too large for one transaction                          |
| `window`      | the next whole transactions in the change log                                |
| `rewinding`   | the records as they were at the end of a window                              |
| `tables`      | foreign keys and unique keys, and the order that follows from them           |
| `documents`   | the lines that have to go with an order                                      |
| `transaction` | writes a set of records, and repeats what another write has cured            |
| `cascades`    | holds back a deletion whose cascade would reach rows that are to stay        |
| `detours`     | the preliminary writes that break a cycle                                    |
| `retries`     | when to try the dead letters that a later write can cure                     |
"""
