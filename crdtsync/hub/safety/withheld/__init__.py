"""Judges the writes that `stages/gate` has withheld, once their flow has caught up.

| module       | job                                                                    |
|--------------|------------------------------------------------------------------------|
| `gatekeeper` | the task of one system, which runs the following two                   |
| `preview`    | compares a flow that reads another table or key, before it takes it in |
| `review`     | judges the withheld writes, asks a person, and carries out the answer  |
"""
