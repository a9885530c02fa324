"""Brings the hub and its systems in step again where the logs cannot say how they came to be as they are.

A lost log, a restore of a database or of the hub, a takeover and a reloaded table all open a *gap* for a flow.  The gap
is stored, and closes only after the last step, so a kill merely repeats the recovery.

The rest of the hub reports gaps, waits for a reason that it is given, hands a record over, or shows a finished entry.
It does not ask whether a gap is open.  `tests/hub/test_recovery_boundary.py` lists the four files that do.

Start with `rule.py`.  It says when a table has a *trusted base*, and decides the rows of a table that has none.

| module            | job                                                                                   |
|-------------------|---------------------------------------------------------------------------------------|
| `rule`            | says what counts as proof of a row, and what each answer gives                        |
| `observer`        | says which tables go by the rule, and notes their rows in the links as no edits       |
| `restored_tables` | does that for a table that has gone back, and lets its logged edits through           |
| `comparing`       | reads all rows of such a table                                                        |
| `held_rows`       | stores which records wait, and keeps the merge and the writes away from them          |
| `case`            | puts one record's links into the rule's terms                                         |
| `verdicts`        | holds that record with its previews, or releases it                                   |
| `earlier_values`  | knows which values look like a restore's, for the preview of `merge`                  |
| `relatives`       | says what an answer does to a row through others: a joined key, a deleted parent      |
| `belonging`       | says which subsets a held row belongs to                                              |
| `references`      | lists the foreign keys that those two follow, and the columns that databases compute  |
| `held_question`   | does that for all, asks one question, and carries out its answer                      |

Any other table has kept its base, so each difference is its own edit, at an unknown time.  It goes through five steps,
of which the first and the third concern all tables.

1. **Notice, and stop writing.**  A row may be the only trace of an edit, so the table gets no write until it is read.

   | module                 | job                                                                           |
   |------------------------|-------------------------------------------------------------------------------|
   | `open_gaps`            | stores each flow's open gap                                                   |
   | `gaps`                 | notes what a log has missed, and holds back a burst of deletions              |
   | `restored_hub`         | makes a restored hub read all sources before it writes                        |
   | `lost_time`            | stores which flows it has yet to read again, and dates the documents in them  |
   | `waits`                | says which steps of the other tasks a gap holds up                            |

2. **Read.**  The log is read on, so that transactions stay whole, and the table is compared beside it.

   | module                 | job                                                                           |
   |------------------------|-------------------------------------------------------------------------------|
   | `reader`, `finder`     | stand in for the ordinary reader and finder of `stages/edits/`                |
   | `log_order`            | has a log read before a scan, if only that can tell which record a row is     |
   | `held_spans`           | keeps the copies waiting until a TRUNCATE or a cascade is compared            |
   | `read_ahead`           | tells which records may show a later state than the log has reached           |
   | `rounds`               | starts the comparison of a table, and closes the gap afterwards               |
   | `source`, `target`     | extend the passes of `safety/verification/` over a table                      |
   | `unmerged_edits`       | lets such a pass wait until a branch's earlier edits are merged               |
   | `computed_columns`     | notes the columns to which a migration has given other values                 |
   | `cascades`             | follows a foreign key that has changed a table without a key unseen           |
   | `link_notes`           | stores what a pass has found, where no event can say it                       |

3. **Tell which record a row is.**

   | module                 | job                                                                           |
   |------------------------|-------------------------------------------------------------------------------|
   | `proofs`               | says what proves that a row is a known record                                 |
   | `reused_ids`           | gives a new row under a lost id a record of its own                           |
   | `id_question`          | asks whether such rows are new, where nothing proves it                       |
   | `changed_keys`         | finds the new rows that may be missing ones under another key                 |
   | `remainders`           | finds what a dropped column has left of deleted rows in a table without a key |

4. **Decide.**  A side that alone has moved on wins.

   | module                 | job                                                                           |
   |------------------------|-------------------------------------------------------------------------------|
   | `rows`                 | separates a row's edits from the hub's deliveries, and marks the undated ones |
   | `undated`              | compares the sides of a field, and holds it if several may be the latest      |
   | `undated_keys`         | asks which key a record gets if several may be the latest                     |
   | `doubted_counts`       | doubts a stock level that may have got deliveries in the gap                  |
   | `held_levels`          | has those compared once all their sources are read again                      |
   | `loaded_rows`          | keeps the rows of a load out of the records until it is judged                |
   | `loads`                | says whether the load of an emptied or replaced table is over                 |
   | `rollbacks`            | says whether that load was an older dump, which leaves no trusted base        |
   | `older_dumps`          | says whether a dump, and no migration, may have changed a schema              |
   | `refills`              | tells a table without a key that has new values from one that has lost rows   |

5. **Ask** about the rest.  `operations/incidents.py` presents all conflicts of one incident as one question.

   | module                 | job                                                                           |
   |------------------------|-------------------------------------------------------------------------------|
   | `questions`            | asks about a table's missing rows                                             |
   | `reports`              | says in the status, and to `reconcile`, what is being recovered               |
"""
