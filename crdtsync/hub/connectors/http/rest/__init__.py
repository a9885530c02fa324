"""A REST resource that the hub file describes, with `format = "rest"`.  See docs/guide/hub-rest.md.

An event's `ref` and alias are the API's own id of the record, as text.

| module      | holds                                                                    |
|-------------|--------------------------------------------------------------------------|
| `shape`     | what a flow says about keys and ids, and its mistakes                    |
| `resource`  | the requests about one record, and when a 404 is believed                |
| `finder`    | looks a record up by its key or another unique field                     |
| `pairs`     | translates between the hub's keys and ids that the API generates         |
| `existing`  | pairs the records that both have at the first start                      |
| `creations` | remembers a creation until its answer is stored, so that none is doubled |
| `reader`    | makes events of listings and single reads                                |
| `hints`     | turns a webhook into a read                                              |
| `writer`    | creates, updates and deletes                                             |
| `values`    | compares what the hub has sent with what the API shows                   |
"""
