"""Decides which writes may destroy something in an outside system, and which wait for a person.

- Every write passes its flow's `gate`, which works out its cause.
- The hub overwrites and deletes only rows that it wrote or adopted.  `claims` lists the others.
- A write that may need a person is withheld, and all others go on.  Once the flow has caught up, `review` judges the
  withheld writes together, since only their number shows a mistake.
- A source's missing rows are judged before they reach the store, by the same `policy`.
- A row is saved before it is destroyed; see `crdtsync.hub.safety.kept`.

| module       | job                                                                         |
|--------------|-----------------------------------------------------------------------------|
| `policy`     | the one rule for what passes                                                |
| `gate`       | lets a batch of writes through, or withholds some                           |
| `claims`     | the rows that are not the hub's, or whose writes wait                       |
| `cascades`   | counts the rows that foreign keys would take along with deletions           |
| `allowances` | the answers that a person has given for later cases too                     |
| `addresses`  | notices that a flow has another table or key than before                    |
| `survey`     | notes the rows that a target has before the hub's first write               |
| `gatekeeper` | the task of one system, which runs the following two                        |
| `preview`    | compares a flow that reads another table or key, before it takes it in      |
| `review`     | judges the withheld writes, asks a person, and carries out the answer       |
"""
