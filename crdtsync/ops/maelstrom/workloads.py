"""The released import path of `crdtsync.devtools.maelstrom.workloads`."""

from crdtsync.devtools.maelstrom.workloads import WORKLOADS

__all__ = ["WORKLOADS"]
