"""Translates a whole delivery ahead, so that its rows, its pairs and its commit are a single request.

One request before it reads the pairs and draws the ids of the new rows.  No lock is held in between.  So the single
request locks the pair table, and fails unless those pairs are unchanged and no counter has gone back.

| module        | job                                                                     |
|---------------|-------------------------------------------------------------------------|
| `excerpts`    | holds the pairs that were read, and those to be added                   |
| `drafts`      | translates the writes of one table, with the rules of `writing.py`      |
| `new_rows`    | gives ids to the new rows of one table                                  |
| `translation` | makes the first request, and puts the second together                   |
"""
