"""The hub's history.

| module     | job                                                                       |
|------------|---------------------------------------------------------------------------|
| `gauges`   | measures a node's disk, and the log that a database retains for the hub   |
| `figures`  | reads the counts of a step, and samples changed records for empty fields  |
| `sampler`  | adds those and the flows' lag to the history, once a minute               |
| `watcher`  | the task that runs the sampler                                            |
"""
