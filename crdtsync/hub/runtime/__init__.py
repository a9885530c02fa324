"""What starts and stops the stages: a hub's roles in its cluster, and their tasks.

| module            | job                                                                         |
|-------------------|-----------------------------------------------------------------------------|
| `runner`          | the running hub                                                             |
| `role_tasks`      | builds the tasks of each role                                               |
| `receivers`       | its listener and its applications for webhooks                              |
| `allocators`      | sets the memory allocators up for a process that runs a hub                 |
| `coordination`    | holds those roles, by the majority rule or with leases                      |
| `partitions`      | runs a hub for each partition whose buckets the node holds                  |
| `merging`         | on the node that merges: follows services' writes, and changed rules        |
| `link_follower`   | on that node too: merges other nodes' edits, in whole transactions          |
| `requests`        | on that node too: resolves conflicts and erases records, as operators ask   |
| `former_owners`   | finds out in whose subsets a record is, before it is erased                 |
| `key_answers`     | gives a record the key that a person has chosen after a gap                 |
| `undoing`         | on that node too: carries out the steps of an undo                          |
| `repeats`         | on that node too: compares the systems' transactions that move counters     |
| `concurrency`     | notes for how long another hub may have worked beside this one              |
| `identities`      | checks again who a system is, and ends the wait after a restore             |
| `pulses`          | asks a database server whether its schema has changed                       |
| `progress`        | measures first copies, for the log and the status                           |
| `inventories`     | compares a database with the inventory, once something has left the file    |
| `reconfiguration` | adapts the stored state to a changed hub file, or refuses the change        |
| `counters`        | makes a column a counter or ends that, and gives lost amounts back          |
| `continuity`      | keeps records linked to their rows through such a change                    |
| `keyless`         | renames the records of a table without a key that gets local ids to hold    |
| `upgrade`         | raises the format of the stored state                                       |

| folder      | job                                                           |
|-------------|---------------------------------------------------------------|
| `reloading` | gives the running hub a changed file                          |
| `duplicates` | merges the records that two sites have created with one unique value |
| `upkeep`    | the periodic work: metrics, retention, escalation and replays |
| `alerts`    | the last week's history, early warnings and notifications     |
| `plan`      | `hub plan`: a start that changes nothing                      |
| `removal`   | `hub remove`: takes the hub out of a system                   |
"""
