"""An executable model of partial replication among members, on the rows and version vectors of the main model.

`python -m tests.system.model.placement FIRST LAST` runs one random schedule for each seed. A pattern is modelled as one
bucket, which holds an OR-Set. Messages are lost, duplicated and reordered. Nodes acquire and drop buckets, crash, join
through any sponsor and leave. Every other schedule is *rough*: it also has evictions, forced drops and old copies.

    always          a copy shows exactly the events of its version vector, so deleted data never returns
                    no dot is used twice; after healing, all holders of a bucket agree and nothing is in transition
                    a durable write is on a member, in a rescue file, or was on a disk that an operator gave up
    unless rough    no node falls behind a GC horizon, and nothing goes to a rescue file
                    a bucket that has loaded has every event that all its holders had when it was acquired

    member      the protocol, with each rule marked RULE
    schedule    the oracle and the random scheduler
    rules       switches that disable one rule at a time
"""
