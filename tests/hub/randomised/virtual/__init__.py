"""Runs a trial in virtual time: on real SQLite files, with the real hub and its commands in this process.

| module        | job                                                              |
|---------------|------------------------------------------------------------------|
| `computer`    | makes the time of day and the random numbers repeat in a replay  |
| `connections` | spares SQLite the parsing of its schema for each transaction     |
| `catalogue`   | spares the hub the reading of definitions that have not changed  |
| `hubs`        | the nodes with their hubs, and the lines between them            |
| `invited`     | an office whose branches are invited sites                       |
| `runtime`     | what `processes.Processes` is in real time                       |
"""
