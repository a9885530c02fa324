"""Stage 5, commit: writes a unit of work to the store.

What belongs to one record is always in one batch: its map, its sync state, its conflicts and its entries in the change
log.  A source's position is in the last batch.  After a crash the page is therefore read again, and the part of it that
was stored changes nothing.

| module      | job                                                                    |
|-------------|------------------------------------------------------------------------|
| `rows`      | turns a changed record into rows, in the settled form if it fits       |
| `batches`   | writes the rows, the maps and the change log                           |
| `late_writes` | spares what a program has written since the unit read its map        |
| `long_ledgers` | moves ledgers to other keys, in steps if no batch holds one         |
| `checks`    | under test, checks the rules of the rows that each batch stores        |
| `forks`     | joins the records that another node has written concurrently, first    |
| `followers` | spares this node's own readers of the feed from reading a batch back   |
"""
