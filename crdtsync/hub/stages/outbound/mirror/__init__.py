"""Writes a one-way copy of a database as a *mirror*: whole transactions of the source, with foreign keys off.

Each commit takes the copy from one state that the source had to a later one.  The source has checked that state's
references, so no order of writes has to be found, and its cascades arrive as changes of their own.

| module          | job                                                                      |
|-----------------|--------------------------------------------------------------------------|
| `grouping`      | the strategy of the delivery loop, which decides whether it is a mirror  |
| `switching`     | hands the pending changes of keys over when a copy begins or ends as one |
| `moves`         | gives rows their new keys, so that they keep the copy's own columns      |
| `unique_values` | finds the rows that take a unique value from another                     |
| `erasures`      | keeps the row of an erased record while other rows refer to it           |
| `transaction`   | writes the parts of a transaction in turn, and commits once              |

`config/mirrors.py` lists the copies that cannot be mirrors.  They are written by `checked/` and `ordered/`.
"""
