"""The released import path of `crdtsync.web.metrics.definitions`."""

from crdtsync.web.metrics.definitions import HISTOGRAMS, METRICS

__all__ = ["HISTOGRAMS", "METRICS"]
