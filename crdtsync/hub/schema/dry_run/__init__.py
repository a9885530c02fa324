"""Shows a database as a start would leave it, without changing it.  `hub plan` and `hub init` use this.

| module      | job                                                                   |
|-------------|-----------------------------------------------------------------------|
| `scratch`   | the temporary copy of the hub's state, and what the hub had done      |
| `systems`   | a connector that only reads, and has the tables that would be created |
| `kinds`     | how the tables that are no exact copies differ from their models      |
| `local_ids` | pairs rows with local ids, without a pair table in the database       |
"""
