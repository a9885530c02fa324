"""What the stages share.

| module           | job                                                                       |
|------------------|---------------------------------------------------------------------------|
| `pipeline`       | the unit of work, with its `lock` and its `signals`                       |
| `worker`         | runs one job with its system's connection, and retries it after a failure |
| `identity_guard` | applies `rules/identity` to each connection, and acts                     |
"""
