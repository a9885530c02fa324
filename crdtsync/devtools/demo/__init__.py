"""The demos. `crdtsync demo` replays a year of real flights on three nodes, injects failures and checks the result.

coordinator     starts one worker process per airport, kills one, partitions another, and collects the results
process         the coordinator's handle on a worker process
worker          the worker process: one node and one replay, controlled through JSON lines
network, proxy  the TCP proxies that partition the nodes
line            a proxy with the delay and rate of a long line, which counts round trips for tests and benchmarks
flights         reads the input file
replay          writes each flight to the node as one batch
replica_values  reads the results back from a replica
expected        computes the same results from the file, without crdtsync
compare         compares the expected results with each replica's
screen, report  the progress display and the final report
partition       `crdtsync demo store`, the short demo of three nodes and a partition
shop            `crdtsync demo shop`, the demo of the hub
"""
