"""Writes a database that is no mirror like one, with foreign keys off, and checks the references before the commit.

It is for the transactions that no order of writes may get through: those that change keys, or free a value that other
rows refer to.  The check fails if this database has a row that the source did not know of, such as a new child
of a deleted parent.  Only the foreign key's own action is right for that row, so `ordered/` then takes over.

`ordered/` is also needed where foreign keys cannot be turned off.  Rows take its detours here too, since a two-way row
that was deleted and inserted again, as in a mirror, would lose an edit that the hub has yet to read.

| module        | job                                                                       |
|---------------|---------------------------------------------------------------------------|
| `grouping`    | the strategy of the delivery loop                                         |
| `moves`       | gives all rows of a table their new keys within the transaction           |
| `referrers`   | finds a row that would get another parent, since a key has changed hands  |
| `transaction` | writes the batch, or gives it up                                          |
"""
