"""A link is the sync state of one record in one system.  This package has its structs, and the rules that keep them.

Nothing here reads the store or calls a system.  tests/hub/test_schedules.py runs the rules under random schedules.

| module      | job                                                                               |
|-------------|-----------------------------------------------------------------------------------|
| `edit`      | a change that a system made to a field by itself, and how it is dated             |
| `link`      | what a system has, what it edited, and what the hub wrote to it                   |
| `intent`    | a write that the hub has decided on                                               |
| `snapshots` | finds the edits of a shop, whose snapshots come late, twice and mixed with echoes |

The rules, with those that `stages/edits/` adds after a gap, a failover or a restore:

- A late snapshot is inserted into the history, since dropping it lets the wrong edit win.  Two different snapshots with
  one version cause a fresh read.
- A write is stored before it is sent, and repeated until it is answered.  It is remembered until its echo has left the
  history, or the echoes of a busy record would turn into edits.
- The system's form of a written value, such as "25.00" for "25.0", is learned from the response, or writes would never
  end.  Until then, a text that differs only in case, spaces and punctuation is no edit.
- A repeat that the system has refused is forced only for texts.  Any other value that it met is an edit.
- An edit is dated after the last value that its system received, also one from the same whole second that it may have
  received.
- A value in the echo of a failed node's write gets the earliest possible time, or it would pass for a trigger's edit.
  A standby that has been silent for `failover_after` counts as failed.
- The echo of a forgotten insert creates the record at that time too, and its row counts as a copy.  As a second
  creation, the deletion of either row would bring the other back.
- After a failure, the echo of an insert that follows the system's own deletion is no edit.
- After a gap, a row that the hub was creating is its copy if ids are local or half of its values are the hub's.  After
  an answer one value is enough, or none if no write can be lost.
- After the hub's restore, the echo of a pending write replaces an earlier echo that was marked as a forgotten write.
"""
