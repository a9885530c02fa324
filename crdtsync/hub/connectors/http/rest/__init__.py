"""A REST resource that the hub file describes, with `format = "rest"`.  See docs/reference/connectors/http.md.

| module          | holds                                                                    |
|-----------------|--------------------------------------------------------------------------|
| `shape`         | what a flow says about keys, ids and parents, and its mistakes           |
| `refs`          | the text that addresses a record, which is an event's `ref` and alias    |
| `resource`      | the requests about one record                                            |
| `nesting`       | lists a resource that is under its parent's path                         |
| `absence`       | when a 404 is believed                                                   |
| `finder`        | looks a record up by its key or another unique field                     |
| `pairs`         | translates between the hub's keys and ids that the API generates         |
| `existing`      | pairs the records that both have at the first start                      |
| `owners`        | notices two records with one key                                         |
| `reused_ids`    | notices a record that may have got a deleted one's id                    |
| `reader`        | makes events of listings and single reads                                |
| `hints`         | turns a webhook into a read                                              |
| `writer`        | finds the record of a write, and hands that to one of the next two       |
| `creator`       | creates a record                                                         |
| `editor`        | updates or deletes one                                                   |
| `creations`     | remembers a creation until its answer is stored, so that none is doubled |
| `deletions`     | remembers the last deletions, so that their repeats succeed              |
| `private_writes` | tells the login's proof of a private value that the hub has written     |
| `preconditions` | sends ETags                                                              |
| `sent_records`  | makes the body of a write                                                |
| `values`        | compares what the hub has sent with what the API shows                   |
| `ending`        | the exception that ends a write early                                    |
"""
