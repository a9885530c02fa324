"""What the stages share.

| module           | job                                                                       |
|------------------|---------------------------------------------------------------------------|
| `pipeline`       | the unit of work, with its `lock` and its `signals`                       |
| `worker`         | runs one job with its system's connection, and retries it after a failure |
| `identity_guard` | applies `rules/identity` to each connection, and acts                     |
| `restores`       | holds the writes of a restored hub until it has read its sources          |
"""
