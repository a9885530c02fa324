"""The released import path of `crdtsync.web.metrics`."""

from crdtsync.web.metrics import MetricsServer

__all__ = ["MetricsServer"]
