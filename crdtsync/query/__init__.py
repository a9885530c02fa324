"""SQL over a node's records. docs/design/queries.md gives the reasons.

A table is the records under a key prefix: `product:A-1` is the row of `product` whose `_key` is "A-1". The node copies
the tables that queries name into a SQLite database, the *index*, and keeps them current from the change feed.

    values, decimals, types      values as SQLite's cells, and back
    tables, database             the copies of records in SQLite
    descriptions, relations      what the hub says about a database's table, and how a query then sees it
    catalogue                    which tables there are, and what a name stands for
    feed                         keeps tables in step with a store; `bare_keys` adds the records without fields
    tokens, parser, syntax       the text of a query as a tree, with `expression_parser`
    compiler                     the tree as SQL for SQLite, with `expressions`, `operators`, `functions` and `scopes`
    personal                     what a query may do with personal data
    parameters, readers          bind and run that SQL within its limits, with `callbacks`
    copies, saved, engine        put these together for a node, and keep the index over a restart
    request, results, live       what callers pass and get, also those of a remote node
    views                        keeps a result current part by part, for the hub's derived entities

The index is never the only copy of anything, so whatever goes wrong with it is repaired by copying again.
Only `request`, `results` and `live` are imported before the first query.
"""
