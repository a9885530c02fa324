"""What the hub destroys in an outside system, it keeps, and `hub undo` puts it back.

The gate hands a flow's `Keeper` the rows that a batch is about to delete or overwrite.  They are stored in pages, with
the rows of their cascades.  The plan of an undo selects among them, and leaves a job for each page.  The node that runs
the system carries the jobs out.

A deletion that *follows its record* is one that a source or an undo has made.  Its row comes back when an undo brings
the record back.  All other rows were destroyed on the hub's own initiative, and no record has changed with them.  The
history lists those under the id of their page.

| module     | job                                                             |
|------------|-----------------------------------------------------------------|
| `pages`    | the stored rows, and their retention                            |
| `keeper`   | saves rows; puts one back just before a flow writes it again    |
| `jobs`     | what undos want put back, and what came of it                   |
| `records`  | what a flow would write under a key now                         |
| `attempt`  | decides for each row of a job whether and how it goes back      |
| `counters` | puts rows back so that their counters count once                |
| `restorer` | the task that carries out a system's jobs                       |
| `erasure`  | removes the rows of a person who is forgotten                   |
"""
