"""Knows which system answers at an address, and whether the hub's own state is older than what the systems have seen.

The hub stores each system's identifiers and leaves a mark in it, whose counter grows while there are changes.

| the system's mark     | means                                                       |
|-----------------------|-------------------------------------------------------------|
| is the last one left  | it is the known system, or a clone of it                    |
| is missing or behind  | it has gone back to an earlier state, or is another one     |
| is ahead of the state | the hub's own state was restored                            |

| module         | job                                                               |
|----------------|-------------------------------------------------------------------|
| `known`        | what the hub stores about a system                                |
| `judgement`    | the rules by which a system is recognised.  It reads nothing      |
| `checks`       | applies them without changing anything, for any process           |
| `mix_ups`      | what `hub check` can tell without the hub's state                 |
| `owners`       | finds the system that a joining site's database is, or has been   |
| `former_sites` | the terms on which a removed site's database can return           |
| `questions`    | the conflict that asks whether a system has moved                 |
| `relocation`   | keeps the inventory of a database that a system has left          |
| `witnesses`    | the sources whose marks have not been seen since the start        |

`runtime/identities.py` has the task that looks again, and renews the mark.
"""
