"""Makes one record of two that sites have created with the same unique value, as get-or-create does in an outage.

Each database refuses the other's row.  The node that merges finds the pair behind such a dead letter, and decides
whether it is one thing, or asks.  It then merges them with ordinary edits: the older record gets the duplicate's
counts, the children get its key, and the duplicate is deleted.  That deletion is held, so that
the duplicate's database gets all that in one transaction; see `stages/outbound/ordered/held_deletions.py`.

| module      | job                                                                      |
|-------------|--------------------------------------------------------------------------|
| `task`      | runs the others when the dead letters change, or a pair is open           |
| `pairs`     | finds the record that has the unique value of a refused one              |
| `likeness`  | says whether nothing can tell two records apart                          |
| `questions` | decides whether a pair is one thing, and asks a person where it cannot   |
| `merging`   | merges a duplicate, and forwards what its application still does to it   |
| `children`  | gives the records that refer to a duplicate the key of the one that stays |
"""
