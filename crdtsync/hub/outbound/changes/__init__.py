"""Delivers a flow with `deliver = "changes"`: each change of the change log, in order.

| module     | job                                                 |
|------------|-----------------------------------------------------|
| `delivery` | the flow's thread                                   |
| `pages`    | walks through the log                               |
| `images`   | rebuilds the whole record before and after a change |
| `reader`   | turns the log's entries into steps                  |
| `items`    | turns a step into a write                           |
| `sender`   | sends a batch until each step has an outcome        |
| `progress` | stores the cursor and the dead letters              |
"""
