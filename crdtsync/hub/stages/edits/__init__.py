"""Stage 3, find edits: compares each reading with what its system had, to tell edits from echoes and repeats.

The rules for one record in one system are in `store/links/`.  This package applies them to a page.

| module                 | job                                                               |
|------------------------|-------------------------------------------------------------------|
| `stage`                | gives each reading to the reader of its flow                      |
| `keys`                 | finds a reading's records, and whether the key of one has changed |
| `detail_keys`          | does so for a row that holds another row's id in place of a key   |
| `key_changes`          | renames a record, or notes that only its row has moved            |
| `records`              | makes a snapshot of each record that a reading is about           |
| `refusals`             | checks a snapshot before any link sees it                         |
| `finder`               | compares a snapshot with its link, and dates the edits            |
| `counters`             | keeps the hub's increments and deleted rows out of a counter      |
| `differences`          | books the changes of an ERP's stock column as movements           |
| `reinsertions`         | reads a row that is saved by deleting and inserting it            |
| `cascades`             | marks a reference that has only followed its parent's key         |
| `deletions`            | notes which edits a deleted row had without a delivery            |
| `removals`             | keeps a row that has left a subset from being deleted elsewhere   |
| `filters`              | notes that a row has left the flow's `where`, or is back          |
| `overlaps`             | tells apart the rows of a system that have one key for a while    |
| `reused_keys`          | recognises a new row under a deleted record's key in a backfill   |
| `echoes`               | dates the writes that the hub knows only from their echoes        |
| `defaults`             | dates a column's default so that it loses to a user's value       |
| `fills`                | dates what a rebuild may have filled into a new column            |
| `returning_fields`     | keeps an echo from hiding an edit of a field that was left out    |
| `openings`             | separates a sum's value at the start from the changes of it       |
| `slow_reads`           | leaves out of a poll what the hub has replaced since it began     |
| `settled`              | a compiled shortcut for settled records                           |
| `aliases`              | finds records by a system's own ids, for events that carry no key |
"""
