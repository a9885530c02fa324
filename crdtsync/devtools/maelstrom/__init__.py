"""`crdtsync maelstrom`: a node that speaks the protocol of Jepsen's Maelstrom, so that Maelstrom can check a cluster.

It runs the production node with an in-memory store.

    program    the main loop: reads JSON lines and answers clients
    workloads  maps each workload's requests to CRDT operations
    lines      a reliable transport over Maelstrom messages, which may be delayed, reordered or lost
    wire       writes JSON lines
"""
