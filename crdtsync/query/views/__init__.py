"""Keeps the result of a query current, by running it again only for the part that a change can affect.

A query is computed in one or more *stages*, each of which is a `select`. The first table of a stage is its *root*. Some
expressions over the root divide its rows, and the stage's result, into *partitions*. Every other table is *linked*
towards the root by equal columns. So a changed row affects the partitions that its links lead to, before and after the
change.

What does not fit that form, such as a grouped subquery, is a stage of its own. Its result is a table of later stages,
in which its changed rows are changes like any other. The last stage gives the result of the query.

    names         gives each column of a query its table
    trees         searches and rewrites the syntax tree
    staging       divides a query into stages, or refuses it
    totals        the stages of aggregates without `group by`
    lineage       which columns a stage reads, and how its tables are linked
    stage         the statements that keep one stage current
    definition    a checked query, with its stages
    workspace     a private copy of the columns that they read
    partitions    the partition of each row, and which partitions are due
    computation   finds the partitions of one stage that a change affects, and computes them
    view          takes the changes, and passes them through the stages
    conditions    tests one row against a condition, which needs no stage

Nothing here reads a store: the caller passes the changed records in. The hub's derived entities are built on it.
"""
