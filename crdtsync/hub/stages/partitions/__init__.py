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

- The partition follows from the plain form of the key, or the echo of `007` as `7` would be a second record.  The hub
  checks the partition of each row that a server lists for it.
- A pause or a stop first lets all partitions store the parcels that wait.  After a lost parcel, there is no cut until
  the stream has passed what any partition has.  Otherwise half a transaction could be written.
- The streams pause when they are 15,000 events ahead of a round, so that the next round fits into one transaction.
"""
