"""The hub's state in the store.

| module or folder | job                                                                |
|------------------|--------------------------------------------------------------------|
| `state`          | the keys of all rows, and access to them                           |
| `codec`          | their encoding, for which `compiled` loads the compiled routines   |
| `pieces`, `pii`  | large values, and the encryption of personal fields                |
| `links`          | the sync state of one record in one system                         |
| `records`        | a record with all its links, as the stages load and change it      |
| `inventory`      | what the hub has put into outside systems, and has decided there   |
| `logs`           | what is kept beside the records: logs, queues and statistics       |
"""
