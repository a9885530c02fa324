"""What the hub knows of the tables in outside databases, and what it changes in them.

| folder       | job                                                           |
|--------------|---------------------------------------------------------------|
| `migrations` | notices what migrations do to the tables that are read        |
| `tables`     | creates a target's tables, and follows the columns of a model |
| `new_tables` | makes entities of the tables that a source gains              |
| `triggers`   | guards an application's triggers, so that each acts once      |
| `ids`        | translates the ids that each database generates               |
"""
