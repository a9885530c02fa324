"""Ranges of ids: keys are shared, and each database takes new ones from a range of its own.

- The hub sets only the positions of sequences.  With MINVALUE and MAXVALUE the schemas would differ, and a framework's
  `setval(max(id))` would fail.  So it looks at the positions every second, and puts back one that has strayed.
- A range is stored as its beginning, and ends where the next begins.  The source's begins at the bottom.
- Only its own system changes a claim, so systems that run on different nodes never write the same row at once.
- Without a stored claim, a sequence keeps the free range in which it stands.  So the hub's state can be lost.

| module     | holds                                                                     |
|------------|---------------------------------------------------------------------------|
| `counters` | the sequences of one database that matter, and how far each can count     |
| `division` | how the numbers of one sequence are divided among the systems             |
| `claims`   | the ranges in the hub's state                                             |
| `allotter` | chooses the ranges of the systems on other nodes than the source          |
| `setter`   | keeps the sequences of one database in their ranges                       |
| `copies`   | has the sequences of a one-way copy follow those of its source            |
| `preview`  | the ranges in `hub plan` and `hub check`                                  |

`crdtsync.hub.schema.tables.sequences` has the task that calls them.
"""
