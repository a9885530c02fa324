"""Stage 1, read: brings each system's events in, durably, and runs each page through the next four stages.

| module        | job                                                                 |
|---------------|---------------------------------------------------------------------|
| `source`      | the tasks that read one system                                      |
| `streams`     | follows a connector's stream, and polls                             |
| `backfills`   | reads all records of a flow                                         |
| `webhooks`    | answers webhooks, once their events are in the system's inbox       |
| `inbox`       | takes events and requests from the inbox                            |
| `arrivals`    | dates a page's events, and recognises repeats                       |
| `intake`      | runs a page through the stages                                      |
| `express`     | a compiled shortcut through them, for a database's rows and changes |
| `own_effects` | recognises the unmarked changes that the hub itself has caused      |
| `counter_recorder` | logs the transactions that may move a counter twice                 |
| `counter_evidence` | says which of their changes can identify one                        |
| `row_steps`   | finds those changes in single events                                |
| `lost_deliveries` | tells a lost log from a restore that has removed deliveries     |
| `log_waits`   | lets a task wait until other databases' logs have been read         |
| `restarts`    | knows of a restart of the server that the stream has yet to meet    |
| `brakes`      | tells such a burst from `routine_deletions`                         |
| `unverified_deletions` | sets it aside if the flow cannot be verified               |
| `quarantine`  | sets aside the events that cannot be applied                        |
| `other_writers` | reports edits of a table whose `writer` is another system         |
| `reporting`   | the event log's entries and the statistics of a page                |
| `remapping`   | adapts a flow's links to fields that it reads in a new way          |
| `resumption`  | reads a table again that has been a copy, or has left the file      |
| `rereads`     | fetches records again, as to confirm a webhook's deletions          |
"""
