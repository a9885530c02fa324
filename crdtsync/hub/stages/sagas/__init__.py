"""Runs the sagas of a hub file.  docs/guide/hub-sagas.md has the promises.

One saga for one record is a *run*.  The node that merges has a coordinator for each saga, which alone changes its runs
and makes no calls.  Each system has a flow on the delivery loop, which makes the calls that the runs are waiting for,
and stores the answers for the coordinator.  A record is *held* if a person has to decide whether it starts a run.

| module          | job                                                                               |
|-----------------|-----------------------------------------------------------------------------------|
| `runs`          | a run, and how it moves on; no store and no clock                                 |
| `storage`       | the rows of runs, answers and requests                                            |
| `triggers`      | whether a record starts a run, is too old for that, or needs a person             |
| `known_fields`  | the names in the conditions and in `fields` that no record has had                |
| `related`       | the records that the steps get besides their own                                  |
| `bodies`        | gives a call's values the same form at each start                                 |
| `cancellations` | whether a run's record is cancelled, and whether the hub would know               |
| `coordinator`   | applies answers, requests, timeouts and the records' changes, and shows states    |
| `census`        | counts the runs by their state, and keeps the deadlines                           |
| `pruning`       | the runs of records that were deleted long ago                                    |
| `calls`         | what is due in a system's flow, whether it may be sent, and its confirmation      |
| `letters`       | the dead letters of failed compensations and of held records                      |
| `changes`       | refuses a hub file with which an unfinished run could not end                     |
"""
