"""Gives each invited site its own part of the hub's state, and takes that site's changes back.

A site's node is an edge node that may use two buckets of its own, and no other.  Its hub runs on those, with the same
keys as the office's hub has in the hub's buckets.  The *relay* is a task of the node that merges.  It copies rows
between the hub's buckets and each site's, and the store replicates a site's buckets whenever that site is in reach.

- A site gets the records that its database should hold, and a change log of only those.
- It gets one whole state at a time.  If that takes several steps, an open span makes its flows wait.
- The relay takes a site's rows before it gives any, so it never overwrites a write that it has not seen.
- Nothing that a site writes decides what it may read.  A link that changes or would fetch another site's record is
  refused.
- The relay stores no position in the hub's buckets.  After a start it compares each site's bucket with them.

| module      | job                                                                           |
|-------------|-------------------------------------------------------------------------------|
| `task`      | follows the hub's changes, and serves the sites in turn                       |
| `site`      | makes one exchange with one site                                              |
| `copy`      | reads and writes a site's buckets                                             |
| `audiences` | says which sites should hold a record                                         |
| `dangling`  | notes a site's references to missing rows, and bars those for later rows      |
| `grants`    | signs that a site was given a record, which a restored office has forgotten   |
| `links`     | takes a site's links, or refuses them                                         |
| `records`   | gives a site its records and their changes, and takes away those that leave   |
| `stale`     | asks about a row that a restore has brought back after it had left            |
| `families`  | lists the other rows that cross, and whose each of them is                    |
| `rows`      | exchanges those rows                                                          |
| `notes`     | checks a site's writes of those that all nodes share                          |
| `notices`   | tells a site of changed keys, as far as it knows them                         |
| `views`     | leaves out of a record or such a row what the site may not see                |
| `refusals`  | stores what the office has refused, for the status                            |
| `releases`  | runs at a site, and tells the office which leaving records it no longer needs |
"""
