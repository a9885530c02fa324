"""Divides an entity's records among several hubs, which share nothing but the reader of each system.

The *main hub* has the whole entities, and reads the systems' streams.  Each partition is a hub on a bucket of its own.

| module       | job                                                                        |
|--------------|----------------------------------------------------------------------------|
| `layout`     | the buckets, and the part of a hub file that each hub runs                 |
| `keys`       | which partition a key or an event belongs to                               |
| `parcels`    | a partition's part of a page, and a fetcher's portion of a shared stream   |
| `inlet`      | where a partition takes its parcels                                        |
| `seat`       | where a partition takes part in a transaction of all partitions            |
| `cuts`       | holds the streams while the partitions plan such a transaction             |
| `exchange`   | finds a partition's inlets and seats, in this process or on another node   |
| `remote`     | the calls to those on another node                                         |
| `dispatcher` | the main hub's side: divides a stream's pages, and knows when all are safe |
| `fetchers`   | reads a process's share of a stream, as with a Kafka consumer group        |
| `collector`  | joins the portions into the main hub's stream, which keeps the position    |
"""
