"""Chooses the tables of outside databases, creates them, and keeps them like their models.

| module or folder | job                                                             |
|------------------|-----------------------------------------------------------------|
| `setup`          | writes a hub file from a catalogue: `hub init`                  |
| `tables`         | creates a target's tables, and follows the columns of a model   |
| `new_tables`     | makes entities of the tables that a source gains                |
| `publisher`      | describes a database for the nodes that do not reach it         |
| `trigger_keeper` | puts guards into an application's triggers, and takes them out  |
| `dry_run`        | shows a database as a start would leave it, without changing it |
"""
