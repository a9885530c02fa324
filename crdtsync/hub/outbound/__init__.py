"""Stages 6 to 8, plan, write and confirm: bring a system up to date, a batch at a time.

| module        | job                                                                       |
|---------------|---------------------------------------------------------------------------|
| `delivery`    | the thread of one flow, which runs each batch through the three stages    |
| `ordered`     | the same for a database, whose flows are written together                 |
| `changes`     | the same for a flow that gets every change, in order                      |
| `backlog`     | which records are due                                                     |
| `first_copy`  | whether a flow has delivered what its sources had at first                |
| `one_way`     | plans and confirms for a system that is only written to: whole records    |
| `two_way`     | plans and confirms for a system that is also read: the fields that differ |
| `settled`     | a compiled shortcut for settled records                                   |
| `items`       | builds a write in the system's shape                                      |
| `moves`       | changes the keys of a system's rows in place, in an order that frees each |
| `spare_keys`  | keys under which a row waits during a swap                                |
| `writer`      | calls the connector through the gate, at the flow's rate                  |
| `failures`    | the dead letters of writes that were rejected                             |
| `levels`      | plans and confirms a shop's stock levels                                  |
| `unexplained` | judges the levels that no order has explained                             |
"""
