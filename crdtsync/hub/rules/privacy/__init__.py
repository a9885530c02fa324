"""Consent and regions: what a flow must not deliver.  See docs/guide/hub-consent.md.

A flow with a `Restriction` sees each record through a `Screen`.  A record without consent looks deleted to it, and one
that may not go to the system's region has no personal values.  Planning, verification, `reconcile`, `plan` and undo all
look through the same screen, so the removal is an ordinary write, and nothing puts the data back.

| module       | job                                                                          |
|--------------|------------------------------------------------------------------------------|
| `references` | finds the references between entities, in the file and in their tables       |
| `joins`      | finds the records that refer to others, for `hub forget` and for old data    |
| `columns`    | the columns that get a null, and `hub check` for those that refuse it        |
| `screen`     | judges a record, and shows it as the flow may see it                         |
| `dependents` | finds the records whose verdict has changed although they have not           |

What keeps a removal from coming back as an edit is in `config/routes.py` and `stages/edits/records.py`.
"""
