"""What is due in a flow with `deliver = "changes"`: each change of the change log, in order.

| module     | job                                                   |
|------------|-------------------------------------------------------|
| `dues`     | forms batches of steps, and notes what became of each |
| `reader`   | turns the log's entries into steps                    |
| `images`   | rebuilds the whole record before and after a change   |
| `items`    | turns a step into a write                             |
| `progress` | stores the cursor and the dead letters                |
"""
