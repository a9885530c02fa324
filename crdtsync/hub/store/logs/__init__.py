"""Holds what the hub keeps beside its records: logs, queues and statistics.

| module         | holds                                                                 |
|----------------|-----------------------------------------------------------------------|
| `change_log`   | every change of a record, with old and new values                     |
| `counter_log`  | the recent transactions that another site may have made too           |
| `copies`       | in a cluster, the records' rows of the last seconds, for a failover   |
| `cursors`      | how far each one-way flow has delivered the change log                |
| `delivery_numbers` | the last numbers that two-way flows have committed in a database  |
| `undo_log`     | who has asked for each undo, its steps, and what came of them         |
| `event_log`    | the events that were received, and the ids by which repeats are known |
| `dead_letters` | quarantined events and failed deliveries                              |
| `queues`       | each system's inbox, and operators' requests                          |
| `site_renames` | the requests and notices by which sites agree on a change of key      |
| `merge_requests` | the requests by which a site learns that its edits are merged       |
| `runs`         | when each flow with a `schedule` is due, and how its last run went    |
| `heartbeats`   | what the hubs that could take a system over have received             |
| `reloads`      | the request to read the hub file again, and each hub's outcome        |
| `purges`       | the request to rewrite the files after an erasure, and the answers    |
| `allowance`    | what an answer with `--always` covers                                 |
| `allowances`   | the answers that a person has given for later cases too               |
| `histogram`    | latencies in narrow buckets, and their percentiles                    |
| `alerts`       | early warnings, and what each receiver of notifications has been told |
| `stats`        | counters and latencies since this node's hub started                  |
| `metrics`      | the same for each minute, in the store                                |
| `trends`       | the last week in steps of 15 minutes, with lag and what can fill up   |
"""
