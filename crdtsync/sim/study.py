"""The released import path of `crdtsync.devtools.sim.study`."""

from crdtsync.devtools.sim.study import Arrival, Figures, Study, Traffic, measure, study

__all__ = ["Arrival", "Figures", "Study", "Traffic", "measure", "study"]
