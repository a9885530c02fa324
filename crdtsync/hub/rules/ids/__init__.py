"""Local ids: each database generates its own key for a record.  See docs/guide/hub-ids.md.

The stages of the hub see only the hub's keys.  A wrapper around a database's connector translates what is read, and
what is written.  A row's key follows from its system and its id, unless the database's *pair table* gives it another.
So reading needs no write, and a crash can lose nothing: a pair is committed with the row that the hub inserts.  Nothing
is cached, so neither a rollback nor a restore can leave a wrong pair in memory.

A shop has no pair table.  `commerce/orders/shop_ids.py` translates its ids.

| module       | holds                                                                |
|--------------|----------------------------------------------------------------------|
| `keys`       | how a key is spelled                                                 |
| `origins`    | what the hub's state says of an entity: whose ids are its plain keys |
| `pairs`      | the pair table, and its SQL                                          |
| `blocks`     | stores the pairs of neighbouring ids in one row                      |
| `tables`     | one database's tables with local ids, and how they are set up        |
| `existing`   | pairs the rows that a database had before the hub, table by table    |
| `recorded`   | stands in for another node's database in that, with the records      |
| `known_rows` | adds to that the rows which another database has lost              |
| `digests`    | which fields are compared for that, and when two values are equal    |
| `matching`   | the rules by which two rows are the same                             |
| `apis`       | gives an API's connector the records with which to pair its own      |
| `doubts`     | asks a person where those rules do not decide                        |
| `reading`    | translates events                                                    |
| `referrers`  | reports the rows whose references have followed a renamed record     |
| `former_keys` | finds the records whose own keys hold such a record's former key   |
| `columns`    | reads and replaces single columns of packed events                   |
| `first_pairs` | sets a table up again after a restore to before its set-up          |
| `writing`    | translates writes, and gives ids to new rows                         |
| `locating`   | translates only the keys of writes, for locks and look-ups           |
| `at_once`    | translates a whole delivery ahead, so that it is a single request    |
| `original_ids` | chooses for them the ids that they have where they were made       |
| `unused_ids` | remembers the ids of refused rows for their retries                  |
| `equal_ids`  | does that job in the databases that keep their new ids apart         |
| `brought_ids` | makes room there for the rows with which a site joins               |
| `assigned_ids` | chooses those ids ahead, if several nodes have to agree on them    |
| `connecting` | makes a system's connector, with the wrapper where it needs one      |
| `translator` | the wrapper                                                          |
| `types`      | finds the entity of a reference that depends on a type column        |
| `loose`      | writes such references, and those that outlast their rows            |
| `undeclared` | finds the columns that look like references without being declared   |
| `ranges`     | the alternative between PostgreSQL databases: shared keys in ranges  |
| `new_copies` | lets a new table count on after the ids that it is about to get      |
| `checks`     | `crdtsync hub check`                                                 |

Four modules are for a file that changes.  `new_references` notes the columns that become references, whose values have
to be read again.  `former_copies` finds the rows that the hub has written to a one-way copy, and `twins` those that a
trigger has made in two databases while their table was left out.  `freed_ids` keeps new rows apart from those that were
deleted while their table was not read.
"""
