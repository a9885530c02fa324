"""Decides which writes may destroy something in an outside system, and which wait for a person.

- Every write passes its flow's `gate`, which works out its cause.
- The hub overwrites and deletes only rows that it wrote or adopted.  `records/claims.py` lists the others.
- A write that may need a person is withheld, and all others go on.  Once the flow has caught up, `safety/withheld`
  judges the withheld writes together, since only their number shows a mistake.
- A source's missing rows are judged before they reach the store, by the same `kit/gate_policy.py`.
- A row is saved before it is destroyed; see `crdtsync.hub.stages.kept`.

| module       | job                                                                         |
|--------------|-----------------------------------------------------------------------------|
| `gate`       | lets a batch of writes through, or withholds some                           |
| `unread_edits` | checks that a row to be deleted is as the hub has read it                 |
| `equal_rows` | checks that it is no other row, which differs only in unsynced columns      |
| `unseen_children` | refuses a deletion whose cascade would take another site's new row     |
| `cascades`   | counts the rows that foreign keys would take along with deletions           |
| `addresses`  | notices that a flow has another table or key than before                    |
| `survey`     | notes the rows that a target has before the hub's first write               |
"""
