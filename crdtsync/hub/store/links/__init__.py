"""A link is the sync state of one record in one system.  This package has its structs, and the rules that keep them.

Nothing here reads the store or calls a system.  docs/design/hub.md lists the rules, and tests/hub/test_schedules.py
runs them under random schedules.

| module      | job                                                                               |
|-------------|-----------------------------------------------------------------------------------|
| `edit`      | a change that a system made to a field by itself, and how it is dated             |
| `link`      | what a system has, what it edited, and what the hub wrote to it                   |
| `intent`    | a write that the hub has decided on                                               |
| `snapshots` | finds the edits of a shop, whose snapshots come late, twice and mixed with echoes |
"""
