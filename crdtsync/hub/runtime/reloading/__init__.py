"""Gives a running hub another file: the one that an operator has edited, or its own with new tables added.

| module        | job                                                                    |
|---------------|------------------------------------------------------------------------|
| `reloader`    | takes the requests, and leads each through the steps of a reload       |
| `checks`      | refuses a file that the hub cannot take, while its tasks still run     |
| `differences` | says what has changed, by the names of keys and without their values   |

- A file that is refused changes nothing.
- The hub reads only the file that it was started with.  A request carries no path and no text, and an answer no secret.
- All tasks end, the node keeps its roles, and the hub goes through the steps of a start.
"""
