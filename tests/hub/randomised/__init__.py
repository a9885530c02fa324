"""A seed invents databases, writes, failures and migrations.  A real hub has to keep all databases like an oracle.

The oracle is a further database of the source's kind, which has no hub and runs every statement.  The hub has the file
of `hub init`.  One generator runs in two ways:

- `test_virtual_time.py` has SQLite files, and the hub in this process on the virtual clock.  A seed replays exactly,
  and a failure shrinks by itself.  Most seeds run here.
- `test_servers.py` has PostgreSQL, MariaDB and MySQL too, and a process for each node.

At each *agreement*, and at the end, all of this has to come true:

- Every database has the oracle's rows.  Rows are paired by their column `tag`, and a generated id stands for the tag
  of its row.  What the oracle cannot know, such as the present time, equals the source's value.
- No row's id has changed, and databases whose ids were equal have equal ids.
- A database that has left the file has the rows that it had then.
- Every database of the oracle's kind has its schema.  The others have its tables, columns and foreign keys.
- The status has no problem, warning, conflict, dead letter or backlog.  It may only report past latency.
- In virtual time, no row has been wrong for 20 s under a healthy status.
- At the end, `hub verify` finds nothing, and the hub's log shows no bug, such as a traceback.

A seed draws each of its features independently; `setups.py` lists them, and the few that exclude each other.

- After a migration, the hub has to ask before a copy loses data, and may ask only what `questions` allows.
  It may report only the edits that `stranded` allows.
- With `contention`, the sites add to the same numbers, edit the same fields, delete and insert the same rows, and share
  a queue of jobs.  No transfer may fail.  If a site keeps rows locked, the hub has to name them and deliver the rest.
- With `subsets`, rows move while their branches are cut off and edit them.
- During an outage, no read may see a part of a transfer, or a sale without all its items.
- After a lost log or a restore, the operator of `incidents` answers truthfully, and only once.
- Interleaved ids have to be equal in all databases.

In all other tables, no two sites touch the same field, key or parent between two agreements; see `claims`.  So there is
always one right result, and the comparison exempts no row.

| module         | job                                                                     |
|----------------|-------------------------------------------------------------------------|
| `setups`       | the kinds of database, the direction, and the features of a seed        |
| `plan`         | the steps of a seed, each of which names an event                       |
| `events/`      | what a step does: traffic, failures, migrations and changes of the file |
| `commands`     | edits the file, applies it, and runs `hub remove`, also with kills      |
| `dice`         | the random choices of a step                                            |
| `column_types` | the types, with their values                                            |
| `shapes`       | invents tables, to which `triggers` adds                                |
| `schema`       | what the test knows of its tables                                       |
| `writes`       | the kinds of write, which are made of `statements`                      |
| `dialects`     | spells values and definitions for each kind of database                 |
| `alterations`  | spells the changes of a table, and `retypings` lists those of a type    |
| `questions`    | what the hub must or may ask about a migration, and the answers         |
| `stranded`     | the reports about edits that a drop has overtaken                       |
| `bare_updates` | the additions that the hub may take for one stock-take at two sites     |
| `incidents`    | the true answers after a lost log or a restore, which `backups` makes   |
| `held`         | the answers about held rows, and the corrections that they leave        |
| `application`  | runs each statement in the oracle, and then in one of the `sites`       |
| `claims`       | keeps the writers apart                                                 |
| `contention`   | the tables that all sites write at once, and their transactions         |
| `subsets`      | the tables of which a branch has only some rows, and their transactions |
| `processes`    | runs the hub and its commands in real time, and `virtual/` without it   |
| `jobs`         | tells the writers whether a command beside them has ended               |
| `nodes`        | a node at each site, in place of one hub                                |
| `readers`      | look for half a transaction all the time                                |
| `trial`        | runs a plan, and checks `rows`, `ids`, `catalogues` and the status      |
| `journal`      | the statements, for the report of a failure                             |
| `verdicts`     | runs a plan as a test, and prints the command that replays a failure    |
| `kept_plans`   | the plans that have found faults on servers                             |
| `shrinking`    | leaves steps out of a failing plan                                      |

Running it
----------

    pytest tests/hub/randomised                             # the quick seeds
    pytest tests/hub/randomised -m "long or not long" -n 3  # all
    RANDOMISED_SEEDS=7,100-159 pytest tests/hub/randomised/test_virtual_time.py

A failure prints what is wrong, the statements, the end of the hub's log, and the command that replays it.  In virtual
time, that repeats every step of the hub, as long as PYTHONHASHSEED is the same.  On servers, a seed fixes the
statements but not the hub's timing, so a race may need several runs to show again.  With contention, the timing also
decides which statements find their rows, and how many run during a reload.

| variable              | meaning                                                                         |
|-----------------------|---------------------------------------------------------------------------------|
| `RANDOMISED_SEEDS`    | the seeds to run                                                                |
| `RANDOMISED_STEPS`    | the numbers of the steps to keep, as a shrunk failure prints them               |
| `RANDOMISED_SHRINK`   | for how many seconds a failure is shrunk.  The default: 120, and 0 on servers   |
| `RANDOMISED_PATIENCE` | for how many seconds a wrong state may last without a change.  The default: 120 |

Adding a kind of event
----------------------

Write one function in a module of `events/`, and register it with the decorator, which explains its arguments:

    @event(weight=2, aftermath=2, when=lambda setup: setup.source != SQLITE)
    def drop_not_null(trial, dice):
        table = dice.one(trial.schema.open_tables)
        if column := table and dice.one([each for each in table.free_columns if not each.is_nullable]):
            trial.claim(("column", table.name, column.name))
            column.is_nullable = True
            trial.migrate([...])

- Choose only with `dice`, from `trial.schema` and the oracle, and never from what the hub has done so far.
- Wait only with `clock`, and use `trial.runtime` in place of a thread, so that the event also runs in virtual time.
- Do nothing if there is nothing to choose, since shrinking may have left any earlier step out.
- Before a migration, claim what the other sites must not use until they have got it.  Then update `trial.schema`.

A migration that renames, drops or converts uses the decorator of `events/preparation.py`, which gives it a table.

A change of the file has no weight: `plan.py` places it, so that it finds something to change.  It keeps `trial.sites`
and `trial.writers` in step with the file.

A kind of write is a function and a weight in `writes.py`, and a type is a line in `column_types.py`.  An addition gives
the seeds other plans, so keep a fault that a seed has found as a test of its own, as in `test_findings.py`.
"""
