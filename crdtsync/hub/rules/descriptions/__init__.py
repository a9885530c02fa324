"""What the tasks of one system know about another database: its tables, schema objects, rights, triggers and sequences.

Each such *fact* is a row in the store, which only a node that reaches the database writes.  A task on such a node
brings a fact up to date as it asks for it.  For the tasks on other nodes, `schema/publisher.py` asks for all facts
ahead, and then stores an *index* of them.  So those tasks get an answer while the database's node is away, and can tell
whether the facts belong together.

| module        | job                                           |
|---------------|-----------------------------------------------|
| `facts`       | encodes and stores the facts and their index  |
| `description` | has the questions that a task can ask         |
"""
