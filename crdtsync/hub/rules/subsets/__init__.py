"""A system's `subset`: which rows its database holds.  See docs/guide/hub-sites.md#a-branchs-own-rows.

- A row is the system's *own* if it matches the condition.  In a table without the condition's columns, that is so if
  any of its parents is, or if it has no parent, was entered there, and has not left.
- The *members* are the own rows, and all rows that they refer to, over any number of steps.
- A table is *divided* if it has those columns, or follows a table that is divided.  Any other goes whole.

The screen of `rules/privacy` withholds every row of a divided table that is no member.

| module      | job                                                                 |
|-------------|---------------------------------------------------------------------|
| `shape`     | derives the rule for each table from its columns and foreign keys   |
| `rows`      | reads a record's condition and references                           |
| `graph`     | computes the members of many subsets at once, change by change      |
| `orphans`   | says whether a row without a parent has left its site               |
| `moves`     | says which rows have entered or left one subset, and why            |
| `selection` | feeds the graph from the records and the change log                 |
| `applied`   | stores the rules that the office has applied for an invited site    |

`records/members.py` stores the result.  `stages/outbound/subsets.py` delivers its changes, and
`stages/edits/removals.py` keeps a removal from being read as a deletion.
"""
