"""Follows what migrations add to a source with `new_tables`.  See docs/guide/hub-migrations.md.

It applies the rules of `schema/setup`, and stores the result as *additions* to the hub file.  `config/added.py`
gives the file with them, and every hub starts its tasks again when they change.  Nothing here writes to a database.

| module          | job                                                                    |
|-----------------|------------------------------------------------------------------------|
| `watcher`       | the task that notices changes, and waits until they have ended         |
| `review`        | stores the additions                                                   |
| `endings`       | ends the entities of dropped tables, and gives some a successor        |
| `forgotten`     | holds back a successor that would bring forgotten records back         |
| `proposal`      | makes entities of the new tables, and completes the others             |
| `placing`       | finds the targets' tables for them, or says why a target is not ready  |
| `findings`      | `crdtsync hub check`                                                   |
"""
