"""The parts of `crdtsync bench cluster`, in which every member of a cluster writes until all have converged.

- `writes`: what each member writes, and what all must hold afterwards.
- `members`, `documents`: the process of one crdtsync node or client, and that of one Loro document.
- `running`: the bucket that a benchmark borrows in an operator's cluster.
- `workloads`, `summary`: the workloads that the command's options stand for, and the table that it prints.

`drivers/cluster.py` takes a sample, and `adapters/clusters.py` starts and coordinates the processes.
"""
