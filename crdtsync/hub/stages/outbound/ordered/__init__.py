"""One writer for all flows into a database: in the order of its foreign keys, and a source's transaction as one.

| module             | job                                                                   |
|--------------------|-----------------------------------------------------------------------|
| `grouping`         | which flows take part in a turn of the loop                           |
| `dependencies`     | which flows wait for another, and under which condition               |
| `absent_flows`     | awaits a flow that has a part of a transaction, and cannot write yet  |
| `finder`           | what is due in a turn, and how much of it fits into a transaction     |
| `awaited_spans`    | how long it waits for the rest of a source's transaction              |
| `window`           | the next whole transactions in the change log                         |
| `whole_pages`      | a first copy's pages of new records, which need no window             |
| `rewinding`        | the records as they were at the end of a window                       |
| `tables`           | foreign keys and unique keys, and the order that follows from them    |
| `transaction`      | writes a set of records, and repeats what another write has cured     |
| `at_once`          | sends an ordinary transaction as one request                          |
| `locking`          | what a transaction locks first                                        |
| `overtaking`       | leaves out of a turn what depends on a row that stays locked          |
| `ties`             | which changes depend on each other                                    |
| `waiting`          | the groups of records that wait for such rows                         |
| `log_places`       | where the changes of a two-way turn begin in the change log           |
| `late_plans`       | keeps later transactions out of a turn's retries                      |
| `held_deletions`   | which deletions wait, and with which other writes they can go         |
| `cascades`         | which deletions would reach rows that are to stay                     |
| `moving_parents`   | which rows go before a parent's change of key, and which after it     |
| `keyless_children` | how long a change of key waits for the tables without a key below it  |
| `reused_values`    | which writes wait while a deleted parent's unique value is passed on  |
| `carried_references` | which rows must not follow their parent to its new unique value     |
| `staying_rows`     | spares the rows that a parent's removal or move must not take along   |
| `disputed_parents` | holds back a row whose parent's key may be another row's there        |
| `moving_turns`     | whether a turn changes keys, or writes its records                    |
| `detours`          | the preliminary writes that break a cycle                             |
| `cycles`           | the rows that need each other, and are written together               |
| `joint`            | one transaction for all partitions, in the main hub                   |
| `rounds`           | a partition's side of that                                            |

- A flow without a window plans under the lock that found its changes.  A later plan leaves out what has changed since.
- Requests and retries are rewound to the cursors too, or a repair would be ahead of the rest of the copy.
- A window takes a quarter of a large backlog, since rewinding reads the rest of the log each time.
- A flow is left out only after three failures of its own or fewer slow ones, so that the tables come back together
  after an outage.
- A first copy waits for those of its parents.  It begins in the log only if that has all records and few other changes,
  and the target has no rows.
"""
