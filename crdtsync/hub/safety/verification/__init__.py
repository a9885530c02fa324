"""Verifies every flow that can be read back, and repairs what the logs have missed.

A *pass* compares all records of one flow with the store, by the comparison that `reconcile` uses too.  Passes run in
the background within a budget.  After a gap, `recovery/rounds.py` has one run at once and at full speed.

- A difference counts only if no change in flight can explain it.
- What a system that the hub reads has is an edit that was missed.  Any other system is written to again.
- A record that has vanished from a system counts as deleted only after a second look, and only in small numbers.
- An edit that the node that merges has passed over, although it has caught up, is handed to it again.
- What no repair can cure is drift, such as an edit that cannot be sent to the system.
- Many deletions, and whatever a restore has reverted, wait for a person.

| module           | job                                                                 |
|------------------|---------------------------------------------------------------------|
| `verifier`       | the task of one system: chooses the next flow, and watches epochs   |
| `schedule`       | when a flow's next pass is due                                      |
| `rounds`         | says whether it is urgent and can begin, and stores its report      |
| `timing`         | how it waits for the changes that are in flight                     |
| `late_changes`   | finds those that a record's version does not show                   |
| `source_pass`    | judges the mismatches of a system that the hub reads                |
| `shortened_rows` | prepares that for a table without a key that has dropped a column   |
| `target_pass`    | those of a system that it only writes to                            |
| `passes`         | what the two share                                                  |
| `repairs`        | takes in missed edits, and has records delivered again              |
| `attempts`       | remembers the differences that a repair has not cured               |
| `tally`          | counts what a pass finds                                            |

After a gap, a failover or a restore:

- A gap is stored before the position that follows it, and is removed only by a complete pass that saw no further gap.
- A pass waits up to a minute for the logs of the entity's other databases before it takes an edit, or a later edit
  would lose without a question.
- A decision stores no keys.  The next pass finds the records again and applies the answer, which is bound to the gap
  and the number that the person saw.
- A link whose missing row waits for a person gets no write, since an update would insert the row again.
"""
