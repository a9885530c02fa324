"""Workers: child processes that run some of a hub's partitions, so that one node can use several cores.

The node itself is worker 1. Every other worker is a member of the cluster, with a store in DIR/workers/NUMBER, and
holds only the buckets of its partitions. A partition moves by the store's own placement: the new holder copies it,
and only then does the old one drop it. No step is recorded elsewhere, so the same rules carry on after a crash.

| module       | job                                                                       |
|--------------|---------------------------------------------------------------------------|
| `setup`      | checks the settings against the hub file, and derives those of each child |
| `directory`  | DIR/workers: the children's stores, and the number of workers             |
| `shares`     | which worker is to hold which partition, and the next step towards that   |
| `holder`     | makes one process hold a list of partitions                               |
| `child`      | the parent's handle on one process: starting, restarting and its reports  |
| `supervisor` | the parent's loop, which brings all this together                         |
| `__main__`   | the program of a child                                                    |
"""
