"""A careless administrator works on real systems while an application writes to them and a hub keeps them in step.

| module          | job                                                                        |
|-----------------|----------------------------------------------------------------------------|
| `schedule`      | the flows, and what the administrator does under a seed                    |
| `model`         | what every table should hold, from what the two have done                  |
| `databases`     | PostgreSQL and SQLite, with triggers that log every deletion               |
| `stores`        | Redis and OpenSearch                                                       |
| `application`   | the steady writes                                                          |
| `administrator` | the actions                                                                |
| `mistakes`      | the slips that the hub has to notice, and their corrections                |
| `hub`           | the hub's file, its process and its commands                               |
| `trial`         | runs a schedule, watches the deletions, takes the decisions, and compares  |

CARELESS_SEEDS chooses the seeds, as in `CARELESS_SEEDS=7,20-29 pytest tests/hub/careless`.  A seed fixes the
schedule, but not the timing, so a failure may need several runs to show again.
"""
