"""Jepsen-style tests: real processes on separate virtual hosts, fault injection, and checkers of the client history.

`hosts` creates network namespaces and breaks the network between them, `processes` runs nodes in them, `clients` makes
requests and records the history, `faults` is the nemesis, and `checkers` validates the final state against the history.
The cluster tests need root, `ip` and `nft`, and are only part of the long tests.
"""
