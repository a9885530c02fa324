"""Writes a delivery in one request.  `sql/single_requests.py` has the rules.

| module     | job                                                              |
|------------|------------------------------------------------------------------|
| `script`   | collects statements, sends them with the commit, and has answers |
| `tables`   | the statements and the results for one table                     |
| `sequences` | moves sequences past the ids of new rows                        |
| `drawing`  | with local ids, draws those of the new rows in a request before  |
| `requests` | puts the checks, the locks and the tables together               |
"""
