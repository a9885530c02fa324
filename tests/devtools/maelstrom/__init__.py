"""A test harness modelled on Maelstrom: node processes that speak its protocol, clients, a faulty network and checkers.

`bench` runs the nodes and routes their messages, `workloads` generates client requests, and `checkers` validates the
history. The checkers are stricter than Maelstrom's: final reads must be equal on all nodes, with nothing lost,
duplicated or invented.
"""
