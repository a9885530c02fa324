"""Stage 2, map: turns a system's data into an entity's keys and typed fields.  The plan stage uses it the other way.

| module       | job                                                       |
|--------------|-----------------------------------------------------------|
| `stage`      | reads a page of arrivals as each of their flows sees them |
| `mapper`     | a flow's `key`, `map`, `where` and transforms             |
| `fields`     | types and encrypts the values of an entity                |
| `values`     | the conversion for each type                              |
| `sameness`   | compares values that systems hold in different types      |
| `validation` | an entity's schema, rules and references                  |
| `offers`     | what a flow's system may sell of a stock                  |
| `pages`      | the pages that the stages hand on                         |
"""
