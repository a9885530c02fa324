"""The tasks that check the stages' work, and ask a person where it is in doubt.

| folder         | job                                                                          |
|----------------|------------------------------------------------------------------------------|
| `withheld`     | judges the writes that the gate has withheld                                 |
| `verification` | compares each system with the records, and repairs what the logs have missed |
"""
