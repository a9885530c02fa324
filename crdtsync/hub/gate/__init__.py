"""Decides which writes may destroy something in an outside system, and which wait for a person.

| module   | job                                  |
|----------|--------------------------------------|
| `policy` | the one rule for what passes         |
| `claims` | the rows that are not the hub's      |
"""
