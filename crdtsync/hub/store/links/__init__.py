"""A link is the sync state of one record in one system.  This package has its structs, and the rules that keep them.

Nothing here reads the store or calls a system.  tests/hub/test_schedules.py runs the rules under random schedules.

These modules have the structs:

| module      | job                                                                               |
|-------------|-----------------------------------------------------------------------------------|
| `link`      | what a system has, what it edited, and what the hub wrote to it.  Start here      |
| `edit`      | a change that a system made to a field by itself, and how it is dated             |
| `marks`     | what an edit rests on, if the system has not reported it as its own               |
| `intent`    | a write that the hub has decided on                                               |
| `snapshots` | finds the edits of a shop, whose snapshots come late, twice and mixed with echoes |

These have the operations.  Each is a function that takes the link as its first argument:

| module           | job                                                                         |
|------------------|-----------------------------------------------------------------------------|
| `observation`    | takes a system's events, and finds the edits in them                        |
| `own_writes`     | notes a write of the hub, and its answer                                    |
| `pending_writes` | awaits the echoes of those writes in an exact log                           |
| `histories`      | does the part of those three for a system without an exact log              |
| `assumptions`    | says what a system has had, so that it is no edit                           |
| `corrections`    | changes the edits that were found, and their marks                          |
| `counters`       | corrects a system's share of a counter                                      |
| `columns`        | adapts a link to a column that was dropped, converted or mapped differently |
| `gaps`           | notes what a gap in the system's log has hidden                             |
| `moves`          | makes the links that a change of key leaves behind                          |
| `invariants`     | checks a link's rules                                                       |

Only this package changes a link.  For all other code, mypy makes its fields read-only (tests/link_ownership.py).

A link's invariants are beside its fields, and `invariants.py` checks those that a stored link shows.
`recovery/rows.py` has the rules for a gap, and these hold always:

- A late snapshot is inserted into the history, since dropping it lets the wrong edit win.  Two different snapshots with
  one version cause a fresh read.
- A write is stored before it is sent, and repeated until it is answered.  It is remembered until its echo has left the
  history, or the echoes of a busy record would turn into edits.
- The system's form of a written value, such as "25.00" for "25.0", is learned from the response, or writes would never
  end.  Until then, a text that differs only in case, spaces and punctuation is no edit.
- A repeat that the system has refused is forced only for texts.  Any other value that it met is an edit.
- An edit is dated after the last value that its system received, also one from the same whole second that it may have
  received.
"""
