"""The released import path of `crdtsync.devtools.bench`."""

from crdtsync.devtools.bench import workload

__all__ = ["workload"]
