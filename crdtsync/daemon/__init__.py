"""The server process that `crdtsync start` runs.

`process` opens the node, `signals` stops it, `settings` merges the configuration sources, `logs` formats the log,
`terminal` keeps most of it off a terminal, and `escape` makes untrusted text safe to print. `workers` runs the
partitions of a hub in child processes. `shared` is the background process of a shared directory.
"""
