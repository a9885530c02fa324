"""The hub's state in the store.

| module or folder | job                                                              |
|------------------|------------------------------------------------------------------|
| `state`          | the keys of all rows, and access to them                         |
| `long_names`     | abbreviates the names that are too long for the store            |
| `hidden_keys`    | keeps an erased record's row without its key                     |
| `pieces`, `pii`  | large values, and the encryption of personal fields              |
| `links`          | the sync state of one record in one system                       |
| `inventory`      | what the hub has put into outside systems, and has decided there |
| `logs`           | what is kept beside the records: logs, queues and statistics     |
| `sites`          | the registry of invited sites                                    |
| `successors`     | tells a site that a table is copied again                        |
| `feeds`          | wakes a task when rows change                                    |
| `former_keys`    | the earlier keys of a row whose record was not renamed           |
| `first_copies`   | says whether a source has been read, and a target has its copy   |
"""
